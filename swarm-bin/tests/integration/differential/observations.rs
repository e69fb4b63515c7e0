//! What programs have observed, in a form that is comparable between two swarms.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;

use serde_json::Value;

/// Values by key, such as `container.Config.User` or `etc.hosts.localhost`. The order of values is
/// not compared.
#[derive(Debug, Default, PartialEq)]
pub struct Observations(BTreeMap<String, BTreeSet<String>>);

/// A key whose values differ.
#[derive(Debug)]
pub struct Difference {
    pub key: String,
    only_docker: Vec<String>,
    only_ours: Vec<String>,
}

/// Descriptions of the IDs and addresses that a swarm has chosen, such as `<svc1.2:task>`.
#[derive(Debug, Default)]
pub struct Placeholders(BTreeMap<String, String>);

impl Observations {
    pub fn add(&mut self, key: &str, value: &str) {
        let values = self.0.entry(key.to_owned()).or_default();
        values.insert(value.trim().to_owned());
    }

    /// Adds lines of `KEY VALUE`, such as the output of `probe.sh`.
    pub fn add_lines(&mut self, prefix: &str, lines: &str) {
        for line in lines.lines().map(str::trim_start) {
            let (key, value) = line.split_once(' ').unwrap_or((line, ""));
            self.add(&format!("{prefix}{key}"), value);
        }
    }

    /// Adds each field of a response under its path. Empty and zero values are left out, because a
    /// client that is written in Go cannot tell them from missing ones.
    pub fn add_json(&mut self, key: &str, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (name, field) in fields {
                    // A port such as `80/tcp` means something even if its value is empty.
                    if name.ends_with("/tcp") {
                        self.add(&format!("{key}.{name}"), "exists");
                    }
                    self.add_json(&format!("{key}.{name}"), field);
                }
            }
            Value::Array(items) => {
                for item in items {
                    match ITEM_NAMES.iter().find_map(|name| item[name].as_str()) {
                        Some(name) => self.add_json(&format!("{key}.{name}"), item),
                        None => self.add_json(key, item),
                    }
                }
            }
            Value::Null | Value::Bool(false) => {}
            _ if value == 0 || value == "" || value == "0001-01-01T00:00:00Z" => {}
            _ if VARYING.iter().any(|end| key.ends_with(end)) => self.add(key, "<varies>"),
            Value::String(text) => self.add(key, text),
            Value::Bool(true) | Value::Number(_) => self.add(key, &value.to_string()),
        }
    }

    /// Replaces everything that two runs of the same swarm would not have in common.
    pub fn normalized(self, placeholders: &Placeholders) -> Self {
        let mut result = Self::default();
        for (key, values) in self.0 {
            let key = placeholders.replace(&key);
            for value in values {
                result.add(&key, &placeholders.replace(&value));
            }
        }
        result
    }

    pub fn differences(docker: &Self, ours: &Self) -> Vec<Difference> {
        let keys: BTreeSet<&String> = docker.0.keys().chain(ours.0.keys()).collect();
        let none = BTreeSet::new();

        let mut differences = Vec::new();
        for key in keys {
            let [docker, ours] = [docker, ours].map(|side| side.0.get(key).unwrap_or(&none));
            if docker != ours {
                differences.push(Difference {
                    key: key.clone(),
                    only_docker: docker.difference(ours).cloned().collect(),
                    only_ours: ours.difference(docker).cloned().collect(),
                });
            }
        }
        differences
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Display for Observations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (key, values) in &self.0 {
            writeln!(f, "  {key}: {values:?}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            key,
            only_docker,
            only_ours,
        } = self;
        write!(f, "`{key}`: Docker {only_docker:?}, ours {only_ours:?}")
    }
}

impl Placeholders {
    /// Describes an ID, and its short form of 12 characters.
    pub fn add_id(&mut self, id: &Value, description: &str) {
        let id = id.as_str().unwrap_or_default();
        if let Some(short) = id.get(..12) {
            self.0.insert(id.to_owned(), format!("<{description}>"));
            self.0
                .insert(short.to_owned(), format!("<{description}:short>"));
        }
    }

    /// Describes an address, which may have a prefix length.
    pub fn add_address(&mut self, address: &Value, description: &str) {
        if let Some((address, _)) = address.as_str().and_then(|address| address.split_once('/')) {
            self.0
                .insert(address.to_owned(), format!("<{description}>"));
        }
    }

    fn replace(&self, text: &str) -> String {
        if is_timestamp(text) {
            return "<time>".to_owned();
        }
        if text.len() == 17 && text.split(':').count() == 6 {
            return "<mac>".to_owned();
        }

        let is_address_part = |c: char| c.is_ascii_digit() || c == '.';
        let text = replace_runs(text, |c| c.is_ascii_alphanumeric(), |run| self.id(run));
        replace_runs(&text, is_address_part, |run| self.address(run))
    }

    fn id(&self, word: &str) -> Option<String> {
        let unknown = matches!(word.len(), 25 | 64) && word == word.to_lowercase();
        let known = self.0.get(word).cloned();
        known.or_else(|| unknown.then(|| "<id>".to_owned()))
    }

    fn address(&self, run: &str) -> Option<String> {
        // In a key, a dot precedes the address.
        let address = run.trim_matches('.');
        let description = match (self.0.get(address), address.parse().map(Ipv4Addr::to_bits)) {
            (Some(known), _) => known.clone(),
            // Bridges assign their addresses in the order in which the containers start.
            (None, Ok(bits)) => match bits.to_be_bytes() {
                [first @ (10 | 172), second, _, 2..=255] => format!("<{first}.{second}.x.x>"),
                _ => return None,
            },
            (None, Err(_)) => return None,
        };
        Some(run.replace(address, &description))
    }
}

fn is_timestamp(text: &str) -> bool {
    text.starts_with("20") && text.get(10..11) == Some("T")
}

/// Offers `replace` each longest sequence of characters that satisfy `is_part`.
fn replace_runs(
    text: &str,
    is_part: impl Fn(char) -> bool,
    replace: impl Fn(&str) -> Option<String>,
) -> String {
    let mut result = String::new();
    for piece in text.split_inclusive(|c| !is_part(c)) {
        let run = piece.trim_end_matches(|c| !is_part(c));
        result += replace(run).as_deref().unwrap_or(run);
        result += &piece[run.len()..];
    }
    result
}

/// The fields that identify an item of a list.
const ITEM_NAMES: [&str; 2] = ["Destination", "Target"];

/// The ends of the keys for which only the presence of a value is compared.
const VARYING: [&str; 13] = [
    ".execDuration",
    ".vxlanid_list",
    ".Index",
    ".Pid",
    ".PID",
    ".Created",
    ".time",
    ".timeNano",
    ".SandboxKey",
    ".CertIssuerPublicKey",
    ".CertIssuerSubject",
    ".TrustRoot",
    "Peers.Name",
];
