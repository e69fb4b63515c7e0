//! The node's own registry credentials, as stored by `docker login` for the daemon's user.

use std::{collections::BTreeMap, env, path::PathBuf, process::Stdio, time::Duration};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE},
};
use overlay_linux::process::inherit_only_stdio;
use serde::Deserialize;
use serde_json::{Value, json};
use swarm_io::files;
use swarm_state::spec::RegistryAuth;
use tokio::{io::AsyncWriteExt, process::Command, time::timeout};

use super::reference::DOCKER_HUB;

/// The credentials for the registry with this host name, if the node has any.
pub(super) async fn find(registry: &str) -> Option<RegistryAuth> {
    let config: Config = match files::load(&config_path()).await {
        Ok(config) => config?,
        Err(error) => {
            tracing::warn!(%error, "pulling without the node's credentials");
            return None;
        }
    };

    // `docker login` stores Docker Hub's credentials under this legacy URL.
    let server = match registry {
        DOCKER_HUB => "https://index.docker.io/v1/",
        _ => registry,
    };

    // Use the Docker CLI's order of precedence: a helper for this registry, then the default store, then the
    // credentials in the file itself.
    let helper = find_server(&config.cred_helpers, server).or(config.creds_store.as_ref());
    let credentials = match helper {
        Some(helper) => timeout(HELPER_TIMEOUT, ask_helper(helper, server))
            .await
            .ok()??,
        None => find_server(&config.auths, server)?.credentials(server)?,
    };
    Some(RegistryAuth(URL_SAFE.encode(credentials.to_string())))
}

fn config_path() -> PathBuf {
    let home = env::home_dir().unwrap_or_else(|| "/root".into());
    let dir = env::var_os("DOCKER_CONFIG").map_or(home.join(".docker"), PathBuf::from);
    dir.join("config.json")
}

/// Finds a registry's entry, whose key may be a hostname or a URL.
fn find_server<'a, T>(entries: &'a BTreeMap<String, T>, server: &str) -> Option<&'a T> {
    entries
        .iter()
        .find_map(|(key, entry)| (host(key) == host(server)).then_some(entry))
}

fn host(server: &str) -> &str {
    let address = server.split_once("://").map_or(server, |(_, rest)| rest);
    match address.split_once('/').map_or(address, |(host, _)| host) {
        "index.docker.io" => DOCKER_HUB,
        host => host,
    }
}

/// Queries a credential helper such as `docker-credential-ecr-login`.
async fn ask_helper(helper: &str, server: &str) -> Option<Value> {
    let mut command = Command::new(format!("docker-credential-{helper}"));
    command.arg("get").kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    inherit_only_stdio(command.as_std_mut());
    let mut child = command.spawn().ok()?;

    // The helper reads until EOF. Taking the pipe closes it at the end of this statement.
    child
        .stdin
        .take()?
        .write_all(server.as_bytes())
        .await
        .ok()?;
    let output = child.wait_with_output().await.ok()?;
    let HelperAnswer { username, secret } = serde_json::from_slice(&output.stdout).ok()?;

    // In the helper protocol, this user name marks the secret as an identity token rather than a password.
    Some(match username.as_str() {
        "<token>" => json!({"identitytoken": secret, "serveraddress": server}),
        _ => json!({"username": username, "password": secret, "serveraddress": server}),
    })
}

/// `~/.docker/config.json`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Config {
    auths: BTreeMap<String, Login>,
    cred_helpers: BTreeMap<String, String>,
    creds_store: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Login {
    /// `USER:PASSWORD` in Base64.
    auth: String,
    identitytoken: String,
}

impl Login {
    fn credentials(&self, server: &str) -> Option<Value> {
        let auth = String::from_utf8(STANDARD.decode(&self.auth).ok()?).ok()?;
        let (username, password) = auth.split_once(':')?;
        Some(json!({
            "username": username,
            "password": password,
            "identitytoken": self.identitytoken,
            "serveraddress": server,
        }))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperAnswer {
    username: String,
    secret: String,
}

const HELPER_TIMEOUT: Duration = Duration::from_secs(10);
