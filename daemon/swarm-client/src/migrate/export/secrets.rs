//! Reads the content of secrets, which the API only gives to tasks.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::helper::{Helper, NAME, clean_up, failure};
use crate::api::{items, text};
use crate::migrate::error::MigrateError;
use crate::migrate::json::{at, set};
use crate::migrate::portable::{CONFIGS, SECRETS};
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Kind, Snapshot};
use crate::migrate::swarm::Swarm;
use crate::out;

/// Returns the specifications of all secrets. Those that are skipped or unreadable have no data.
pub(super) async fn read(
    swarm: &Swarm,
    snapshot: &Snapshot,
    report: &mut Report,
) -> Result<Vec<Value>, MigrateError> {
    // The swarm stores no data for a secret that comes from a plugin.
    let (mut stored, others): (Vec<Value>, Vec<Value>) = swarm
        .list("/secrets", &[])
        .await?
        .into_iter()
        .partition(|secret| {
            text(secret, "/Spec/Driver/Name").is_empty()
                && !snapshot.skipped.contains(&object(secret))
        });

    if !stored.is_empty() {
        out::stderr_line("reading the secrets through a helper task");
        let result = add_data(swarm, snapshot, &mut stored, report).await;
        let cleaned = clean_up(swarm).await;
        result.and(cleaned)?;
    }
    Ok(stored
        .iter()
        .chain(&others)
        .map(|secret| at(secret, "/Spec").clone())
        .collect())
}

async fn add_data(
    swarm: &Swarm,
    snapshot: &Snapshot,
    secrets: &mut [Value],
    report: &mut Report,
) -> Result<(), MigrateError> {
    let helper = Helper::install(swarm, &snapshot.nodes).await?;
    let plain = plain_references("Secret", secrets);
    let container = helper.start("plain", &plain, &[]).await?;

    for secret in secrets {
        let content = if is_template(secret) {
            match read_template(swarm, &helper, secret, &plain).await {
                // The task's error could quote the template.
                Err(MigrateError::Helper { .. }) => Vec::new(),
                result => result?,
            }
        } else {
            helper
                .read_secret(&container, text(secret, "/Spec/Name"))
                .await?
        };

        let data = BASE64_STANDARD.encode(content);
        if !data.is_empty() && swarm.secret_has(secret, &data).await? {
            set(secret, "/Spec/Data", data);
        } else if is_template(secret) {
            let detail = "the source of this template could not be read; skip it, and create it from your own copy";
            report.add(Status::Lost, &object(secret), detail);
        } else {
            return Err(failure(&format!(
                "it could not read {}; try again, or --skip it",
                object(secret)
            )));
        }
    }
    Ok(())
}

/// A task only sees a template's expansion, but another template can include its source.
async fn read_template(
    swarm: &Swarm,
    helper: &Helper<'_>,
    secret: &Value,
    plain: &[Value],
) -> Result<Vec<u8>, MigrateError> {
    let id = text(secret, "/ID");

    // The original is expanded too, so it must find the files that it includes under the usual targets.
    let services = swarm.list("/services", &[]).await?;
    let user = services
        .iter()
        .map(|service| at(service, "/Spec"))
        .find(|spec| {
            items(spec, SECRETS)
                .iter()
                .any(|reference| text(reference, "/SecretID") == id)
        });
    let (mut secrets, configs) = match user {
        Some(spec) => (items(spec, SECRETS).to_vec(), items(spec, CONFIGS).to_vec()),
        None => (
            plain.to_vec(),
            plain_references("Config", &swarm.list("/configs", &[]).await?),
        ),
    };

    let name = format!("{NAME}-{id}");
    let spec = json!({
        "Name": name,
        "Labels": {NAME: ""},
        "Templating": {"Name": "golang"},
        "Data": BASE64_STANDARD.encode(format!("{{{{secret \"{id}\"}}}}")),
    });
    let mut wrapper = swarm.client.post("/secrets/create", &spec).await?;
    set(&mut wrapper, "/Spec", spec);
    secrets.extend([
        reference("Secret", secret, id),
        reference("Secret", &wrapper, &name),
    ]);

    let container = helper.start(id, &secrets, &configs).await?;
    Ok(helper.read_secret(&container, &name).await?)
}

/// Mounts all secrets or configs that are not templates under their own names.
fn plain_references(kind: &str, files: &[Value]) -> Vec<Value> {
    files
        .iter()
        .filter(|file| !is_template(file))
        .map(|file| reference(kind, file, text(file, "/Spec/Name")))
        .collect()
}

fn reference(kind: &str, file: &Value, target: &str) -> Value {
    json!({
        format!("{kind}ID"): text(file, "/ID"),
        format!("{kind}Name"): text(file, "/Spec/Name"),
        "File": {"Name": target, "UID": "0", "GID": "0", "Mode": 0o400},
    })
}

fn is_template(file: &Value) -> bool {
    !text(file, "/Spec/Templating/Name").is_empty()
}

fn object(secret: &Value) -> String {
    Kind::Secret.object(at(secret, "/Spec"))
}
