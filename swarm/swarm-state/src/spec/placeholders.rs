//! Placeholders such as `{{.Task.Slot}}` in the host name, the environment and the mounts of a
//! container, and in secrets and configs that are templates.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{ContainerSpec, Labels};

/// The values of the placeholders: those that Docker documents for `docker service create`.
///
/// ```
/// use swarm_state::spec::{ContainerSpec, Placeholders};
///
/// let values = Placeholders { service_name: "web", task_slot: "3", ..Placeholders::default() };
/// let mut spec = ContainerSpec { hostname: "{{.Service.Name}}-{{.Task.Slot}}".to_owned(), ..Default::default() };
/// values.expand(&mut spec)?;
/// assert_eq!(spec.hostname, "web-3");
/// # Ok::<(), swarm_state::spec::PlaceholderError>(())
/// ```
#[derive(Clone, Copy, Debug, Default)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Placeholders<'a> {
    pub service_id: &'a str,
    pub service_name: &'a str,
    /// `None`: without labels.
    pub service_labels: Option<&'a Labels>,
    pub node_id: &'a str,
    pub node_hostname: &'a str,
    /// Such as `x86_64`.
    pub node_architecture: &'a str,
    /// Such as `linux`.
    pub node_os: &'a str,
    pub task_id: &'a str,
    /// With the id, such as `web.1.0123456789abcdefghijklmno`.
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
    pub secrets: BTreeMap<String, String>,
    /// The task's configs by their targets.
    pub configs: BTreeMap<String, String>,
}

/// A text contains an unknown placeholder, or one that Docker knows and this crate does not
/// support.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum PlaceholderError {
    #[error(
        "expanding {text:?} failed: can't evaluate {placeholder:?}: use .Service.ID, .Service.Name, .Service.Labels, \
         index .Service.Labels \"KEY\", .Node.ID, .Node.Hostname, .Node.Platform.OS, .Node.Platform.Architecture, .Task.ID, \
         .Task.Name or .Task.Slot, without pipes, conditions and other functions, and write {{{{\"{{{{\"}}}} for two braces"
    )]
    Unknown { text: String, placeholder: String },
    #[error("expanding {text:?} failed: unclosed action: \"}}}}\" is missing")]
    Unclosed { text: String },
    #[error("the task has no {kind} with the target {target:?}")]
    NoSuchTarget { kind: &'static str, target: String },
    #[error("the result has more than {MAX_LEN} bytes")]
    TooLong,
}

impl Placeholders<'_> {
    /// Replaces the placeholders in the host name, the values of the environment and the mounts.
    /// Unknown ones stay as they are.
    ///
    /// # Errors
    ///
    /// A placeholder is unknown. The error names the first one.
    pub fn expand(&self, spec: &mut ContainerSpec) -> Result<(), PlaceholderError> {
        let mut error = None;
        spec.hostname = self.expand_text(&spec.hostname, None, &mut error);
        for variable in &mut spec.env {
            if let Some((name, value)) = variable.split_once('=') {
                *variable = format!("{name}={}", self.expand_text(value, None, &mut error));
            }
        }

        let mounts = spec.extra.get_mut("Mounts").and_then(Value::as_array_mut);
        for mount in mounts.into_iter().flatten() {
            for place in MOUNT_TEMPLATES {
                self.expand_strings(mount.pointer_mut(place), &mut error);
            }
        }
        error.map_or(Ok(()), Err)
    }

    /// The content of a secret or config that is a template.
    ///
    /// # Errors
    ///
    /// A placeholder is unknown, or the result is too long. The error does not contain the template.
    pub fn render(&self, template: &str, data: &TemplateData) -> Result<String, PlaceholderError> {
        let mut error = None;
        let content = self.expand_text(template, Some(data), &mut error);
        error.map_or(Ok(content), Err)
    }

    /// Expands a string, or the values of an object.
    fn expand_strings(&self, value: Option<&mut Value>, error: &mut Option<PlaceholderError>) {
        match value {
            Some(Value::String(text)) => *text = self.expand_text(text, None, error),
            Some(Value::Object(fields)) => {
                for field in fields.values_mut() {
                    self.expand_strings(Some(field), error);
                }
            }
            Some(_) | None => {}
        }
    }

    /// The text with the values of its placeholders. Stores the first error in `error`.
    fn expand_text(
        &self,
        text: &str,
        data: Option<&TemplateData>,
        error: &mut Option<PlaceholderError>,
    ) -> String {
        // Errors are shown to everybody who can list tasks, and a template can be a secret.
        let shown = if data.is_some() { "the template" } else { text };

        let mut expanded = String::new();
        let mut rest = text;
        while let Some((before, action)) = rest.split_once("{{") {
            let Some((action, after)) = split_action(action) else {
                error.get_or_insert_with(|| PlaceholderError::Unclosed {
                    text: shown.to_owned(),
                });
                break;
            };

            let (placeholder, trim) = strip_trim_markers(action);
            let value = match data.and_then(|data| data.call(placeholder)) {
                Some(Ok(value)) => Some(value),
                Some(Err(missing)) => Some(fail(error, missing)),
                None => self.value(placeholder),
            };
            let Some(value) = value else {
                error.get_or_insert_with(|| PlaceholderError::Unknown {
                    text: shown.to_owned(),
                    placeholder: placeholder.to_owned(),
                });
                expanded.extend([before, "{{", action, "}}"]);
                rest = after;
                continue;
            };

            expanded.push_str(if trim.before {
                before.trim_end()
            } else {
                before
            });
            expanded.push_str(&value);
            if expanded.len() > MAX_LEN {
                return fail(error, PlaceholderError::TooLong);
            }
            rest = if trim.after {
                after.trim_start()
            } else {
                after
            };
        }

        expanded + rest
    }

    fn value(&self, placeholder: &str) -> Option<String> {
        let value = match placeholder {
            ".Service.ID" => self.service_id,
            ".Service.Name" => self.service_name,
            ".Service.Labels" => {
                let labels: Vec<String> = self
                    .service_labels
                    .into_iter()
                    .flatten()
                    .map(|(key, value)| format!("{key}:{value}"))
                    .collect();
                // The format in which Go prints a map.
                return Some(format!("map[{}]", labels.join(" ")));
            }
            ".Node.ID" => self.node_id,
            ".Node.Hostname" => self.node_hostname,
            ".Node.Platform" => {
                return Some(format!("{{{} {}}}", self.node_architecture, self.node_os));
            }
            ".Node.Platform.Architecture" => self.node_architecture,
            ".Node.Platform.OS" => self.node_os,
            ".Task.ID" => self.task_id,
            ".Task.Name" => self.task_name,
            ".Task.Slot" => self.task_slot,
            _ => self.label_or_literal(placeholder)?,
        };
        Some(value.to_owned())
    }

    fn label_or_literal<'s>(&'s self, placeholder: &'s str) -> Option<&'s str> {
        // As in Go, `index` gives an empty text for a missing label.
        if let Some(key) = placeholder.strip_prefix("index .Service.Labels ") {
            let key = quoted(key.trim_start())?;
            let value = self.service_labels.and_then(|labels| labels.get(key));
            return Some(value.map_or("", String::as_str));
        }

        match placeholder.strip_prefix(".Service.Labels.") {
            Some(key) => self.service_labels?.get(key).map(String::as_str),
            None => quoted(placeholder),
        }
    }
}

impl TemplateData {
    /// `None` if the placeholder is no call of one of the three functions.
    fn call(&self, placeholder: &str) -> Option<Result<String, PlaceholderError>> {
        let (function, argument) = placeholder.split_once(char::is_whitespace)?;
        let name = quoted(argument.trim_start())?;

        let (kind, texts) = match function {
            "env" => return Some(Ok(self.env.get(name).cloned().unwrap_or_default())),
            "secret" => ("secret", &self.secrets),
            "config" => ("config", &self.configs),
            _ => return None,
        };
        let target = name.to_owned();
        let text = texts.get(name).cloned();
        Some(text.ok_or(PlaceholderError::NoSuchTarget { kind, target }))
    }
}

/// Stores the error unless there is an earlier one. Returns an empty text.
fn fail(first: &mut Option<PlaceholderError>, error: PlaceholderError) -> String {
    first.get_or_insert(error);
    String::new()
}

/// The fields of a mount in which Docker replaces placeholders.
const MOUNT_TEMPLATES: [&str; 5] = [
    "/Source",
    "/Target",
    "/VolumeOptions/Subpath",
    "/VolumeOptions/Labels",
    "/VolumeOptions/DriverConfig/Options",
];
/// A template can repeat a large secret many times.
const MAX_LEN: usize = 8 << 20;

/// The sides of an action on which the white space of the surrounding text is removed.
struct Trim {
    before: bool,
    after: bool,
}

/// The placeholder in an action. In Go's templates, `{{- ` and ` -}}` are trim markers.
fn strip_trim_markers(action: &str) -> (&str, Trim) {
    let trim = Trim {
        before: action
            .strip_prefix('-')
            .is_some_and(|rest| rest.starts_with(char::is_whitespace)),
        after: action
            .strip_suffix('-')
            .is_some_and(|rest| rest.ends_with(char::is_whitespace)),
    };

    let mut placeholder = action;
    if trim.before {
        placeholder = placeholder.strip_prefix('-').unwrap_or(placeholder);
    }
    if trim.after {
        placeholder = placeholder.strip_suffix('-').unwrap_or(placeholder);
    }
    (placeholder.trim(), trim)
}

/// Splits a text after the end of an action, which is Go's term for `{{…}}`. Braces in quotation
/// marks do not count.
fn split_action(text: &str) -> Option<(&str, &str)> {
    let mut position = 0;
    for (index, part) in text.split('"').enumerate() {
        let is_quoted = index % 2 == 1;
        if !is_quoted && let Some(end) = part.find("}}") {
            let (action, rest) = text.split_at(position + end);
            return Some((action, rest.strip_prefix("}}")?));
        }
        position += part.len() + 1;
    }
    None
}

/// The text in quotation marks. Escape sequences are not supported.
fn quoted(text: &str) -> Option<&str> {
    let text = text.strip_prefix('"')?.strip_suffix('"')?;
    (!text.contains(['"', '\\'])).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders() {
        let labels = Labels::from([("com.example.zone".to_owned(), "a".to_owned())]);
        let values = Placeholders {
            service_id: "s",
            service_name: "web",
            service_labels: Some(&labels),
            node_id: "n",
            node_hostname: "host1",
            node_architecture: "x86_64",
            node_os: "linux",
            task_id: "t",
            task_name: "web.2.t",
            task_slot: "2",
        };
        for (text, expanded) in [
            ("plain", Ok("plain")),
            (
                "{{.Service.ID}} {{.Service.Name}} {{.Node.ID}} {{.Node.Hostname}}",
                Ok("s web n host1"),
            ),
            (
                "{{ .Task.ID }}/{{ .Task.Name }}/{{ .Task.Slot }}!",
                Ok("t/web.2.t/2!"),
            ),
            ("{{.Service.Labels.com.example.zone}}", Ok("a")),
            ("{{index .Service.Labels \"com.example.zone\"}}", Ok("a")),
            ("{{index .Service.Labels \"absent\"}}!", Ok("!")),
            ("{{.Service.Labels}}", Ok("map[com.example.zone:a]")),
            (
                "{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}",
                Ok("linux/x86_64"),
            ),
            ("{{.Node.Platform}}", Ok("{x86_64 linux}")),
            (
                "a {{- .Task.Slot }} b {{ .Task.Slot -}} c {{- .Task.Slot -}} d",
                Ok("a2 b 2c2d"),
            ),
            ("{{\"{{\"}}.Name{{ \"}}\" }}", Ok("{{.Name}}")),
            ("{{\"}}\"}}}", Ok("}}}")),
            (
                "a{{.Node.Name}}",
                Err("{{.Node.Name}}\" failed: can't evaluate \".Node.Name\": use .Service.ID"),
            ),
            (
                "{{.Task.Name | printf \"%.9s\"}}",
                Err("without pipes, conditions and other functions"),
            ),
            ("{{.Service.Labels.x}}", Err("can't evaluate")),
            ("{{.Task.Slot", Err("unclosed action")),
            ("{{\"", Err("unclosed action")),
        ] {
            let mut spec = ContainerSpec {
                env: vec!["PLAIN".to_owned(), format!("A={text}")],
                ..Default::default()
            };
            let result = values.expand(&mut spec);
            match (expanded, result) {
                (Ok(expanded), Ok(())) => assert_eq!(spec.env[1], format!("A={expanded}")),
                (Err(part), Err(error)) => assert!(error.to_string().contains(part), "{error}"),
                (_, result) => panic!("{text}: {result:?}"),
            }
        }
    }

    #[test]
    fn unknown_placeholders_stay_as_they_are() {
        let values = Placeholders {
            task_slot: "2",
            ..Placeholders::default()
        };
        for (text, expanded) in [
            (
                "{{.Task.Slot}} {{- join \"-\" \"}}\" -}} {{.Task.Slot}}",
                "2 {{- join \"-\" \"}}\" -}} 2",
            ),
            ("{{.Task.Slot}} {{.Task.Slot", "2 {{.Task.Slot"),
        ] {
            let mut spec = ContainerSpec {
                hostname: text.to_owned(),
                ..Default::default()
            };
            assert!(values.expand(&mut spec).is_err());
            assert_eq!(spec.hostname, expanded);
        }
    }
}
