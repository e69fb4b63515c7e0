//! Reads the content of secrets, which the API only gives to tasks.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use swarm_api::{ConfigView, CreateResponse, SecretView};
use swarm_state::spec::{ConfigReference, Driver, FileTarget, SecretReference, SecretSpec};

use super::helper::{Helper, NAME, clean_up, failure, labels};
use crate::migrate::error::MigrateError;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Snapshot, Spec};
use crate::migrate::swarm::Swarm;
use crate::out;

/// Returns the specifications of all secrets. Those that are skipped or unreadable have no data.
pub(super) async fn read(
    swarm: &Swarm,
    snapshot: &Snapshot,
    report: &mut Report,
) -> Result<Vec<SecretSpec>, MigrateError> {
    // The swarm stores no data for a secret that comes from a plugin.
    let (mut stored, others): (Vec<_>, Vec<_>) =
        swarm.secrets(&[]).await?.into_iter().partition(|secret| {
            secret.spec.driver.name.is_empty() && !snapshot.skipped.contains(&object(secret))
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
        .map(|secret| secret.spec.clone())
        .collect())
}

async fn add_data(
    swarm: &Swarm,
    snapshot: &Snapshot,
    secrets: &mut [SecretView],
    report: &mut Report,
) -> Result<(), MigrateError> {
    let helper = Helper::install(swarm, &snapshot.nodes).await?;
    let plain: Vec<SecretReference> = secrets
        .iter()
        .filter(|secret| !is_template(secret))
        .map(|secret| reference(&secret.id, &secret.spec.name, &secret.spec.name))
        .collect();
    let container = helper.start("plain", &plain, &[]).await?;

    for secret in secrets {
        let content = if is_template(secret) {
            match read_template(swarm, &helper, secret, &plain).await {
                // The task's error could quote the template.
                Err(MigrateError::Helper { .. }) => Vec::new(),
                result => result?,
            }
        } else {
            helper.read_secret(&container, &secret.spec.name).await?
        };

        let data = BASE64_STANDARD.encode(content);
        if !data.is_empty() && swarm.secret_has(secret, &data).await? {
            secret.spec.data = data;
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
    secret: &SecretView,
    plain: &[SecretReference],
) -> Result<Vec<u8>, MigrateError> {
    let id = &secret.id;

    // The original is expanded too, so it must find the files that it includes under the usual targets.
    let services = swarm.services(&[]).await?;
    let user = services
        .into_iter()
        .filter_map(|service| service.spec.task_template.container_spec)
        .find(|container| container.secrets.iter().any(|used| used.secret_id == *id));
    let (mut secrets, configs) = match user {
        Some(container) => (container.secrets, container.configs),
        None => (plain.to_vec(), plain_configs(swarm.configs(&[]).await?)),
    };

    let name = format!("{NAME}-{id}");
    let spec = SecretSpec {
        name: name.clone(),
        labels: labels(),
        templating: Driver {
            name: "golang".to_owned(),
            ..Driver::default()
        },
        data: BASE64_STANDARD.encode(format!("{{{{secret \"{id}\"}}}}")),
        ..SecretSpec::default()
    };
    let wrapper: CreateResponse = swarm.client.post_as("/secrets/create", &spec).await?;
    secrets.extend([
        reference(id, &secret.spec.name, id),
        reference(&wrapper.id, &name, &name),
    ]);

    let container = helper.start(id, &secrets, &configs).await?;
    Ok(helper.read_secret(&container, &name).await?)
}

/// Mounts all configs that are not templates under their own names.
fn plain_configs(configs: Vec<ConfigView>) -> Vec<ConfigReference> {
    configs
        .into_iter()
        .filter(|config| config.spec.templating.name.is_empty())
        .map(|config| {
            let mut reference = ConfigReference::default();
            reference.file = Some(file(&config.spec.name));
            reference.config_id = config.id;
            reference.config_name = config.spec.name;
            reference
        })
        .collect()
}

fn reference(id: &str, name: &str, target: &str) -> SecretReference {
    let mut reference = SecretReference::default();
    reference.file = Some(file(target));
    reference.secret_id = id.to_owned();
    reference.secret_name = name.to_owned();
    reference
}

fn file(target: &str) -> FileTarget {
    let mut file_target = FileTarget::default();
    file_target.name = target.to_owned();
    file_target.uid = "0".to_owned();
    file_target.gid = "0".to_owned();
    file_target.mode = 0o400;
    file_target
}

fn is_template(secret: &SecretView) -> bool {
    !secret.spec.templating.name.is_empty()
}

fn object(secret: &SecretView) -> String {
    Spec::Secret(&secret.spec).object()
}
