//! The secrets and configs of a task, as files.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use swarm_state::{
    AssignedTask, Assignment,
    spec::{ContainerSpec, Driver, FileTarget, TemplateData},
};

use super::launch_spec::with_placeholders;
use crate::{
    config::NodeConfig,
    runtime::{LaunchSpec, TaskFile},
    worker::cluster::ClusterWatch,
};

/// A secret or config of the task, before its template is expanded.
struct Source<'a> {
    is_secret: bool,
    target: &'a FileTarget,
    content: Vec<u8>,
    is_template: bool,
}

/// Builds the task's secret and config files. An error is the reason for rejecting the task.
pub(super) fn task_files(
    config: &NodeConfig,
    cluster: &ClusterWatch,
    assigned: &AssignedTask,
    launch: &LaunchSpec,
) -> Result<Vec<TaskFile>, String> {
    let Some(container) = &assigned.task.spec.container_spec else {
        return Ok(Vec::new());
    };
    if container.secrets.is_empty() && container.configs.is_empty() {
        return Ok(Vec::new());
    }

    let assignment = cluster.assignment().ok_or("the node has no assignment")?;
    let sources = sources(&assignment, container)?;
    let data = template_data(&sources, launch);

    // As in Docker, the last file wins if several have the same path.
    let mut files = BTreeMap::new();
    for source in sources {
        let path = source.target.path(source.is_secret)?;
        let content = if source.is_template {
            with_placeholders(config, assigned, |values| {
                values.render(&source.content, &data)
            })
            .map_err(|error| {
                let problem = format!("the template {} is invalid", path.display());

                // The reason quotes the template, and ends up in logs and in `service ps`.
                if source.is_secret {
                    format!("{problem}; the details would reveal the secret")
                } else {
                    format!("{problem}: {error}")
                }
            })?
        } else {
            source.content
        };

        let (uid, gid) = source.target.owner()?;

        // Drop the setuid, setgid and sticky bits.
        let mode = source.target.mode & 0o777;
        let mut file = TaskFile::new(path.clone(), content);
        file.uid = uid;
        file.gid = gid;
        file.mode = mode;
        files.insert(path, file);
    }
    Ok(files.into_values().collect())
}

fn sources<'a>(
    assignment: &Assignment,
    container: &'a ContainerSpec,
) -> Result<Vec<Source<'a>>, String> {
    let mut sources = Vec::new();
    for reference in &container.secrets {
        let Some(secret) = assignment
            .secrets
            .iter()
            .find(|secret| secret.id.as_str() == reference.secret_id)
        else {
            return Err(format!("secret {} not found", reference.secret_name));
        };
        if let Some(target) = reference.file.as_ref().filter(|file| !file.name.is_empty()) {
            sources.push(Source::new(
                true,
                target,
                &secret.spec.data,
                &secret.spec.templating,
            )?);
        }
    }

    for reference in &container.configs {
        let Some(config) = assignment
            .configs
            .iter()
            .find(|config| config.id.as_str() == reference.config_id)
        else {
            return Err(format!("config {} not found", reference.config_name));
        };
        if let Some(target) = reference.file.as_ref().filter(|file| !file.name.is_empty()) {
            sources.push(Source::new(
                false,
                target,
                &config.spec.data,
                &config.spec.templating,
            )?);
        }
    }
    Ok(sources)
}

impl<'a> Source<'a> {
    fn new(
        is_secret: bool,
        target: &'a FileTarget,
        base64: &str,
        templating: &Driver,
    ) -> Result<Self, String> {
        let content = STANDARD
            .decode(base64)
            .map_err(|_| format!("the data of {} is not valid base64", target.name))?;

        Ok(Self {
            is_secret,
            target,
            content,
            is_template: !templating.name.is_empty(),
        })
    }
}

/// Collects the data available to templates. As in Docker, secrets and configs are looked up by target name.
fn template_data(sources: &[Source<'_>], launch: &LaunchSpec) -> TemplateData {
    let mut data = TemplateData::default();
    if !sources.iter().any(|source| source.is_template) {
        return data;
    }

    for source in sources {
        let contents = if source.is_secret {
            &mut data.secrets
        } else {
            &mut data.configs
        };
        contents.insert(source.target.name.clone(), source.content.clone());
    }

    for (name, value) in launch
        .env
        .iter()
        .filter_map(|variable| variable.split_once('='))
    {
        data.env.insert(name.to_owned(), value.to_owned());
    }
    data
}
