//! Parses `CNI_ARGS` and derives the container's DNS names from it. CNI has no field for a
//! container's name, so each runtime passes it differently.

use std::collections::BTreeMap;

use super::variables::invalid;
use crate::error::PluginError;

/// The pairs of `CNI_ARGS`, with keys in upper case.
#[derive(Clone, Debug, Default)]
pub(super) struct Args(BTreeMap<String, String>);

impl Args {
    /// Parses `KEY=VALUE;KEY=VALUE`. By CNI convention, unknown keys are errors unless
    /// `IgnoreUnknown` is set.
    pub(super) fn parse(text: &str) -> Result<Self, PluginError> {
        let mut args = Self::default();
        for pair in text.split(';').filter(|pair| !pair.is_empty()) {
            let Some((key, value)) = pair.split_once('=') else {
                return Err(invalid("CNI_ARGS", pair, "KEY=VALUE"));
            };
            args.0.insert(key.to_ascii_uppercase(), value.to_owned());
        }

        let ignores_unknown = args
            .value("IGNOREUNKNOWN")
            .is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
        if !ignores_unknown && let Some(key) = args.0.keys().find(|key| !is_known(key)) {
            let expected = "NAME, ALIASES, SERVICE, IP or MAC";
            return Err(invalid("CNI_ARGS", key, expected));
        }
        Ok(args)
    }

    /// The container's name in DNS.
    pub(super) fn name(&self, container_id: &str) -> String {
        if let Some(name) = NAME_KEYS.iter().find_map(|key| self.value(key)) {
            return name.to_owned();
        }

        // Nomad passes the allocation ID. Use its first eight characters, as Nomad's CLI does, and
        // shorten the group so that the result fits a 63-byte label.
        if let Some(group) = self.nomad_group() {
            return dns_label(&format!("{group:.54}-{container_id:.8}"));
        }

        // containerd prefixes the name with its namespace.
        let id = container_id
            .strip_prefix("default-")
            .filter(|name| name.starts_with(|first: char| first.is_ascii_alphanumeric()))
            .unwrap_or(container_id);

        // A generated 64-digit ID is too long for a DNS label, so use the usual 12-digit short form.
        let is_random = id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_random {
            return format!("{id:.12}");
        }
        dns_label(id)
    }

    /// The container's aliases, including one shared by all allocations of a Nomad group.
    pub(super) fn aliases(&self) -> Vec<String> {
        let mut aliases = self.list("ALIASES");
        aliases.extend(self.nomad_group());
        aliases
    }

    /// Whether the runtime binds the host ports itself, as Podman and recent versions of nerdctl
    /// do.
    pub(super) fn runtime_holds_ports(&self) -> bool {
        self.0
            .keys()
            .any(|key| key == "K8S_POD_NAME" || key.starts_with("NERDCTL_"))
    }

    pub(super) fn is_of_nomad(&self) -> bool {
        self.value("NOMAD_ALLOC_ID").is_some()
    }

    pub(super) fn service(&self) -> Option<String> {
        self.value("SERVICE").map(str::to_owned)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.list("IP")
    }

    pub(super) fn mac(&self) -> Option<String> {
        self.value("MAC").map(str::to_owned)
    }

    /// `JOB-GROUP`, or `NAMESPACE-JOB-GROUP` outside Nomad's default namespace.
    fn nomad_group(&self) -> Option<String> {
        let job = self.value("NOMAD_JOB_ID")?;
        let group = self.value("NOMAD_GROUP_NAME")?;
        let name = match self.value("NOMAD_NAMESPACE") {
            None | Some("default") => format!("{job}-{group}"),
            Some(namespace) => format!("{namespace}-{job}-{group}"),
        };
        Some(dns_label(&name)).filter(|label| !label.is_empty())
    }

    fn value(&self, key: &str) -> Option<&str> {
        let value = self.0.get(key)?;
        (!value.is_empty()).then_some(value)
    }

    fn list(&self, key: &str) -> Vec<String> {
        let items = self.value(key).unwrap_or_default().split(',');
        items
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(str::to_owned)
            .collect()
    }
}

fn is_known(key: &str) -> bool {
    let is_of_runtime = ["K8S_POD_", "NERDCTL_", "NOMAD_"]
        .iter()
        .any(|prefix| key.starts_with(prefix));
    is_of_runtime || ["ALIASES", "IGNOREUNKNOWN", "IP", "MAC", "NAME", "SERVICE"].contains(&key)
}

/// Sanitises an arbitrary identifier into a DNS label.
fn dns_label(text: &str) -> String {
    let label: String = text
        .chars()
        .map(|c| match c {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => c,
            _ => '-',
        })
        .take(63)
        .collect();
    label.trim_matches(['-', '_']).to_owned()
}

/// The keys that can hold the name, in order of preference: ours, Podman's and nerdctl's.
const NAME_KEYS: [&str; 3] = ["NAME", "K8S_POD_NAME", "NERDCTL_CNI_DHCP_HOSTNAME"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_runtime_gives_a_name() {
        let random = "ab".repeat(32);
        let nomad = "NOMAD_GROUP_NAME=web;NOMAD_JOB_ID=shop/periodic 1;NOMAD_NAMESPACE";
        for (args, id, name) in [
            ("IgnoreUnknown=1;K8S_POD_NAME=db", random.as_str(), "db"),
            ("K8S_POD_NAME=db;name=mine", &random, "mine"),
            ("NERDCTL_CNI_DHCP_HOSTNAME=db", &random, "db"),
            ("", &random, "abababababab"),
            ("", &format!("default-{random}"), "abababababab"),
            ("", "default-web", "web"),
            ("", "default-", "default"),
            ("", "cnitool-82e2.x", "cnitool-82e2-x"),
            (
                &format!("{nomad}=default"),
                "12345678-9abc",
                "shop-periodic-1-web-12345678",
            ),
            (
                &format!("{nomad}=test"),
                "12345678-9abc",
                "test-shop-periodic-1-web-12345678",
            ),
        ] {
            assert_eq!(Args::parse(args).unwrap().name(id), name, "{args}");
        }
    }

    #[test]
    fn long_names_of_nomad_keep_the_allocation() {
        let args = format!("NOMAD_GROUP_NAME=web;NOMAD_JOB_ID={}", "j".repeat(100));
        let name = Args::parse(&args).unwrap().name("12345678-9abc");
        assert_eq!(name, format!("{}-12345678", "j".repeat(54)));
    }
}
