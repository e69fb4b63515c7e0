//! The node's own registry credentials, as `docker pull` would find them for the daemon's user.
//!
//! `docker_credential` decodes the logins in `config.json`. We run credential helpers ourselves, because the crate
//! cannot end one that hangs, and would prefer an outdated login in the file to the credential store.

use std::{env, io, path::PathBuf, process::Stdio, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE};
use docker_credential::{CredentialRetrievalError, DockerCredential, get_credential_from_reader};
use overlay_linux::process::inherit_only_stdio;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use swarm_io::files;
use swarm_state::spec::{ImageReference, RegistryAuth};
use tokio::{io::AsyncWriteExt, process::Command, time::timeout};

/// The credentials for the registry with this host name, if the node has any.
pub(super) async fn find(registry: &str) -> Option<RegistryAuth> {
    // The file is not parsed into a type, because the message for a value of the wrong type would quote a secret.
    let config: Value = match files::load(&config_path()).await {
        Ok(config) => config?,
        Err(error) => {
            tracing::warn!(%error, "pulling without the node's credentials");
            return None;
        }
    };

    let helper_command = |helper: &str| Command::new(format!("docker-credential-{helper}"));
    let server = server_of(registry);
    let header = match find_in(&config, registry, helper_command).await? {
        DockerCredential::IdentityToken(token) => {
            json!({"identitytoken": token, "serveraddress": server})
        }
        DockerCredential::UsernamePassword(username, password) => {
            json!({"username": username, "password": password, "serveraddress": server})
        }
    };
    Some(RegistryAuth(URL_SAFE.encode(header.to_string())))
}

fn config_path() -> PathBuf {
    let home = env::home_dir().unwrap_or_else(|| "/root".into());
    let dir = env::var_os("DOCKER_CONFIG").filter(|dir| !dir.is_empty());
    dir.map_or(home.join(".docker"), PathBuf::from)
        .join("config.json")
}

/// The key under which `docker login` stores the credentials of a registry.
fn server_of(registry: &str) -> &str {
    if ImageReference::is_docker_hub(registry) {
        "https://index.docker.io/v1/"
    } else {
        registry
    }
}

/// Asks the registry's helper or else the default store. The file's own login counts if that is unset or broken.
async fn find_in(
    config: &Value,
    registry: &str,
    helper_command: impl FnOnce(&str) -> Command,
) -> Option<DockerCredential> {
    let server = server_of(registry);
    let helpers = &config["credHelpers"];
    let helper = helpers.get(server).or_else(|| helpers.get(registry));
    let helper = helper.unwrap_or(&config["credsStore"]).as_str();

    if let Some(helper) = helper.filter(|helper| !helper.is_empty()) {
        let answer = timeout(HELPER_TIMEOUT, ask_helper(helper_command(helper), server)).await;
        match answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(credential) => return credential,
            Err(error) => {
                tracing::warn!(helper, registry, %error, "cannot use the credential helper")
            }
        }
    }

    let logins = json!({"auths": normalized_logins(config)}).to_string();
    for key in [server, registry] {
        match get_credential_from_reader(logins.as_bytes(), key) {
            Ok(credential) => return Some(credential),
            Err(CredentialRetrievalError::NoCredentialConfigured) => {}
            Err(error) => {
                tracing::warn!(registry, %error, "cannot use the login in the node's config.json");
                break;
            }
        }
    }
    None
}

/// Queries a credential helper such as `docker-credential-ecr-login`. Errors never contain its output.
async fn ask_helper(mut command: Command, server: &str) -> io::Result<Option<DockerCredential>> {
    command.arg("get").kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    inherit_only_stdio(command.as_std_mut());
    let mut child = command.spawn()?;

    // The helper reads until EOF. One that needs no input may have exited already, so a failed write means nothing.
    if let Some(mut stdin) = child.stdin.take() {
        let _ = stdin.write_all(server.as_bytes()).await;
    }

    let output = child.wait_with_output().await?;
    if output.stdout.trim_ascii() == NOT_FOUND {
        return Ok(None);
    }
    if !output.status.success() {
        return Err(io::Error::other(output.status.to_string()));
    }
    let HelperAnswer { username, secret } =
        serde_json::from_slice(&output.stdout).map_err(|_| io::ErrorKind::InvalidData)?;

    // In the helper protocol, this user name marks the secret as an identity token rather than a password.
    Ok(Some(match username.as_str() {
        "<token>" => DockerCredential::IdentityToken(secret),
        _ => DockerCredential::UsernamePassword(username, secret),
    }))
}

/// The file's logins, without the liberties that the Docker CLI allows but the crate does not.
fn normalized_logins(config: &Value) -> Map<String, Value> {
    let mut logins = Map::new();
    for (key, entry) in config["auths"].as_object().into_iter().flatten() {
        // An empty field counts as unset, and names are not case-sensitive.
        let mut login = Map::new();
        for (name, value) in entry.as_object().into_iter().flatten() {
            if value.as_str().is_some_and(|text| !text.is_empty()) {
                login.insert(name.to_ascii_lowercase(), value.clone());
            }
        }

        // `base64` wraps a long token over several lines. `auth` wins over a user name that contradicts it.
        if let Some(Value::String(auth)) = login.get_mut("auth") {
            auth.retain(|character| !matches!(character, '\r' | '\n'));
            login.remove("username");
        }

        // The crate only ignores the path of a key that is a URL.
        let lacks_scheme = key.contains('/') && !key.contains("://");
        let scheme = if lacks_scheme { "https://" } else { "" };
        logins.insert(format!("{scheme}{key}"), login.into());
    }
    logins
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperAnswer {
    username: String,
    secret: String,
}

const HELPER_TIMEOUT: Duration = Duration::from_secs(10);
/// What the helper protocol prescribes as the answer for an unknown registry.
const NOT_FOUND: &[u8] = b"credentials not found in native keychain";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_login_is_found_in_every_form_that_docker_pull_accepts() {
        for entry in [
            json!({"auth": AUTH}),
            json!({"Auth": AUTH}),
            json!({"auth": "dXNlcjpm\r\naWxl\n"}),
            json!({"auth": AUTH, "identitytoken": "", "email": null}),
            json!({"auth": AUTH, "username": "other", "password": "other"}),
            json!({"auth": "", "username": "user", "password": "file"}),
        ] {
            for key in [
                "registry.test",
                "registry.test/v1/",
                "https://registry.test/v1/",
            ] {
                let auths = json!({key: entry, "null.test": null});
                let config = json!({"auths": auths, "credsStore": null, "credHelpers": null});
                assert_eq!(password(&config, "registry.test").await, "file", "{config}");
                assert_eq!(password(&config, "other.test").await, "none", "{config}");
            }
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn docker_hub_has_a_url_as_its_key() {
        let config = json!({"auths": {
            "https://index.docker.io/v1/": {"auth": AUTH},
            "https://index.docker.io/v1/access-token": {"username": "user", "password": "other"},
        }});
        for registry in ["docker.io", "index.docker.io"] {
            assert_eq!(password(&config, registry).await, "file");
        }

        let config = json!({"auths": {"docker.io": {"identitytoken": "refresh"}}});
        assert_eq!(password(&config, "docker.io").await, "token refresh");
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_helper_wins_over_the_file_unless_it_is_unset_or_broken() {
        let answer =
            |username| format!(r#"echo '{{"Username": "{username}", "Secret": "'$(cat)'"}}'"#);
        let not_found = "echo credentials not found in native keychain; exit 1";

        for (store, helpers, expected) in [
            (answer("user").as_str(), json!({}), "registry.test"),
            (
                "exit 1",
                json!({"registry.test": answer("<token>")}),
                "token registry.test",
            ),
            (not_found, json!({"other.test": answer("user")}), "none"),
            (not_found, json!({"registry.test": ""}), "file"),
            ("", json!({}), "file"),
            ("exit 1", json!({}), "file"),
            ("echo no JSON", json!({}), "file"),
        ] {
            let auths = json!({"registry.test": {"auth": AUTH}});
            let config = json!({"auths": auths, "credsStore": store, "credHelpers": helpers});
            assert_eq!(
                password(&config, "registry.test").await,
                expected,
                "{config}"
            );
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn the_file_counts_if_the_helper_hangs_or_is_not_installed() {
        let auths = json!({"registry.test": {"auth": AUTH}});
        let config = json!({"auths": auths, "credsStore": "exec sleep 1000"});
        assert_eq!(password(&config, "registry.test").await, "file");

        let found = find_in(&config, "registry.test", |_| Command::new("/missing")).await;
        assert!(found.is_some());
    }

    /// The name of a helper is run as a shell script.
    async fn password(config: &Value, registry: &str) -> String {
        let shell = |script: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            command
        };

        match find_in(config, registry, shell).await {
            Some(DockerCredential::UsernamePassword(_, password)) => password,
            Some(DockerCredential::IdentityToken(token)) => format!("token {token}"),
            None => "none".to_owned(),
        }
    }

    /// `user:file`.
    const AUTH: &str = "dXNlcjpmaWxl";
}
