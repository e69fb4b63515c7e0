//! Expands Go templates such as `db-{{.Task.Slot}}` in a container's host name, environment and mounts,
//! and in secrets and configs.

use std::collections::BTreeMap;
use std::sync::Arc;

use gotmpl::{TemplateError, Value, tmap};

use super::byte_strings::{decode, encode, encode_value, with_byte_functions};
use super::template::Evaluator;
use super::{ContainerSpec, Labels, Mount};

/// The values of the placeholders: those that Docker documents for `docker service create`.
///
/// ```
/// use swarm_state::spec::{ContainerSpec, Placeholders};
///
/// let values = Placeholders { service_name: "web", task_slot: "3", ..Placeholders::default() };
/// let mut spec = ContainerSpec::default();
/// spec.hostname = "{{.Service.Name}}-{{.Task.Slot}}".to_owned();
/// values.expand(&mut spec)?;
/// assert_eq!(spec.hostname, "web-3");
/// # Ok::<(), swarm_state::spec::PlaceholderError>(())
/// ```
#[derive(Clone, Copy, Debug, Default)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Placeholders<'a> {
    pub service_id: &'a str,
    pub service_name: &'a str,
    /// The service's labels, if any.
    pub service_labels: Option<&'a Labels>,
    pub node_id: &'a str,
    pub node_hostname: &'a str,
    /// Such as `x86_64`.
    pub node_architecture: &'a str,
    /// Such as `linux`.
    pub node_os: &'a str,
    pub task_id: &'a str,
    /// The task's full name, such as `web.1.0123456789abcdefghijklmno`.
    pub task_name: &'a str,
    /// The number of the replica; the node's id for global services.
    pub task_slot: &'a str,
}

/// What the template of a secret or config can read besides the [`Placeholders`]:
/// `{{env "NAME"}}`, `{{secret "TARGET"}}` and `{{config "TARGET"}}`.
#[derive(Clone, Default)]
#[expect(missing_debug_implementations, reason = "it contains secrets")]
pub struct TemplateData {
    /// The task's environment. A missing variable is empty.
    pub env: BTreeMap<String, String>,
    /// The task's secrets by their targets.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// The task's configs by their targets.
    pub configs: BTreeMap<String, Vec<u8>>,
}

/// Why a template cannot be filled.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum PlaceholderError {
    /// A template in a container's specification.
    #[error("expanding {text:?} failed: {reason}")]
    Field { text: String, reason: String },
    /// The template of a secret or config, which errors must not contain.
    #[error("{reason}")]
    File { reason: String },
}

impl<'a> Placeholders<'a> {
    /// Plausible values for validating a specification before it has any tasks.
    pub const fn example(service_name: &'a str, service_labels: &'a Labels) -> Self {
        const ID: &str = "0123456789abcdefghijklmno";
        Self {
            service_id: ID,
            service_name,
            service_labels: Some(service_labels),
            node_id: ID,
            node_hostname: "node-1.example.com",
            node_architecture: "x86_64",
            node_os: "linux",
            task_id: ID,
            task_name: "service.1.0123456789abcdefghijklmno",
            task_slot: "1",
        }
    }

    /// Fills the templates in the host name, the values of the environment and the mounts.
    ///
    /// # Errors
    ///
    /// A template is invalid or too expensive. The specification is then only partly filled.
    pub fn expand(&self, spec: &mut ContainerSpec) -> Result<(), PlaceholderError> {
        spec.hostname = self.hostname(&spec.hostname)?;

        let evaluator = Evaluator::new(self.context(), BUDGET);
        for variable in &mut spec.env {
            if let Some((name, value)) = variable.split_once('=')
                && has_actions(value)
            {
                // The value may contain a password, and a task's error is logged.
                let value = evaluator
                    .evaluate(value)
                    .map_err(|error| PlaceholderError::Field {
                        text: shorten(name),
                        reason: describe(&error),
                    })?;
                *variable = format!("{name}={value}");
            }
        }

        for text in spec.mounts.iter_mut().flat_map(templates_of) {
            *text = fill(&evaluator, text)?;
        }
        Ok(())
    }

    /// The content of a secret or config that is a template. Neither it nor what it inserts needs to be UTF-8.
    ///
    /// # Errors
    ///
    /// The template is invalid or too expensive. The error does not contain the template.
    pub fn render(
        &self,
        template: &[u8],
        data: &TemplateData,
    ) -> Result<Vec<u8>, PlaceholderError> {
        let env = encoded(&data.env);
        let secrets = encoded(&data.secrets);
        let configs = encoded(&data.configs);

        let evaluator = Evaluator::new(encode_value(&self.context()), BUDGET)
            .with_lookup("env", move |name| {
                Ok(env.get(name).cloned().unwrap_or_else(|| "".into()))
            })
            .with_lookup("secret", move |target| find(&secrets, "secret", target))
            .with_lookup("config", move |target| find(&configs, "config", target));
        with_byte_functions(evaluator)
            .evaluate(&encode(template))
            .map(|text| decode(&text))
            .map_err(|error| PlaceholderError::File {
                reason: describe(&error),
            })
    }

    /// Fills the template of a host name. Managers do this for each task, so the limits are low.
    pub(crate) fn hostname(&self, template: &str) -> Result<String, PlaceholderError> {
        if !has_actions(template) {
            return Ok(template.to_owned());
        }

        let hostname = fill(&Evaluator::new(self.context(), NAME_BUDGET), template)?;
        if hostname.len() > MAX_HOSTNAME_LEN {
            return Err(PlaceholderError::Field {
                text: shorten(template),
                reason: format!("the host name is longer than {MAX_HOSTNAME_LEN} bytes"),
            });
        }
        Ok(hostname)
    }

    /// The name of a mount's volume or directory. `None` if its template is invalid or too expensive for a manager.
    pub(crate) fn mount_source(&self, mount: &Mount) -> Option<String> {
        if !has_actions(&mount.source) {
            return Some(mount.source.clone());
        }
        fill(&Evaluator::new(self.context(), NAME_BUDGET), &mount.source).ok()
    }

    /// The value of `.` at the start of a template.
    fn context(&self) -> Value {
        let labels = self.service_labels.map(shared).unwrap_or_default();
        let platform = tmap! { "Architecture" => self.node_architecture, "OS" => self.node_os };

        tmap! {
            "Service" => tmap! {
                "ID" => self.service_id,
                "Name" => self.service_name,
                "Labels" => Value::from(labels),
            },
            "Node" => tmap! {
                "ID" => self.node_id,
                "Hostname" => self.node_hostname,
                "Platform" => platform,
            },
            "Task" => tmap! {
                "ID" => self.task_id,
                "Name" => self.task_name,
                "Slot" => self.task_slot,
            },
        }
    }
}

/// Whether a text is more than a literal. "Action" is Go's term for `{{…}}`.
pub(crate) fn has_actions(text: &str) -> bool {
    text.contains("{{")
}

fn fill(evaluator: &Evaluator, text: &str) -> Result<String, PlaceholderError> {
    if !has_actions(text) {
        return Ok(text.to_owned());
    }

    evaluator
        .evaluate(text)
        .map_err(|error| PlaceholderError::Field {
            text: shorten(text),
            reason: describe(&error),
        })
}

/// The parts of a mount in which Docker fills templates.
fn templates_of(mount: &mut Mount) -> Vec<&mut String> {
    let mut texts = vec![&mut mount.source, &mut mount.target];
    if let Some(volume) = &mut mount.volume_options {
        texts.push(&mut volume.subpath);
        texts.extend(volume.labels.values_mut());
        texts.extend(volume.driver_config.options.values_mut());
    }
    texts
}

fn shared(texts: &BTreeMap<String, String>) -> BTreeMap<Arc<str>, Value> {
    texts
        .iter()
        .map(|(key, text)| (key.as_str().into(), text.as_str().into()))
        .collect()
}

fn encoded(contents: &BTreeMap<String, impl AsRef<[u8]>>) -> BTreeMap<Arc<str>, Value> {
    contents
        .iter()
        .map(|(key, content)| {
            (
                encode(key.as_bytes()).into(),
                encode(content.as_ref()).into(),
            )
        })
        .collect()
}

fn find(files: &BTreeMap<Arc<str>, Value>, kind: &str, target: &str) -> gotmpl::Result<Value> {
    files.get(target).cloned().ok_or_else(|| {
        TemplateError::Exec(format!("the task has no {kind} with the target {target:?}"))
    })
}

fn describe(error: &TemplateError) -> String {
    if let TemplateError::MissingKey { key } = error {
        return format!(
            "can't evaluate field {}: use .Service.ID, .Service.Name, index .Service.Labels \"KEY\", .Node.ID, \
             .Node.Hostname, .Node.Platform.OS, .Node.Platform.Architecture, .Task.ID, .Task.Name or .Task.Slot, and \
             write {{{{\"{{{{\"}}}} for two braces",
            shorten(key)
        );
    }
    if let TemplateError::Exec(message) = error {
        return shorten(message);
    }
    shorten(&error.to_string())
}

/// Errors end up in the status of tasks, and can quote values of any size.
fn shorten(text: &str) -> String {
    text.chars().take(MAX_QUOTED_LEN).collect()
}

/// The longest name that DNS can carry.
pub(crate) const MAX_HOSTNAME_LEN: usize = 253;
/// For one secret or config, or for the environment and the mounts of a task together.
const BUDGET: usize = 32 << 20;
/// For a host name or the source of a mount, when a manager fills it.
const NAME_BUDGET: usize = 256 << 10;
const MAX_QUOTED_LEN: usize = 200;

#[cfg(test)]
mod tests;
