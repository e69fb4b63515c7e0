//! The result of ADD, which is passed to later plugins and calls as `prevResult`.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::error::PluginError;
use crate::input::decode;
use crate::request::AttachmentReply;

/// An ADD result. Fields from earlier plugins in the chain are preserved, even unknown ones.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct AddResult {
    cni_version: String,
    interfaces: Vec<Interface>,
    ips: Vec<Address>,
    dns: Dns,
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// The content of a `resolv.conf`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Dns {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) nameservers: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) domain: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) search: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) options: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Interface {
    name: String,
    /// The namespace's path, or empty for a host interface.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    sandbox: String,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Address {
    address: IpNet,
    /// Index in the list of interfaces. Old plugins write -1 for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    interface: Option<i64>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// Returns the `prevResult` of a configuration.
pub(super) fn previous(input: &Value) -> Result<Option<AddResult>, PluginError> {
    input.get("prevResult").map_or(Ok(None), decode)
}

impl AddResult {
    /// Adds an attachment, and returns the result in the format of this version.
    pub(super) fn extended(
        mut self,
        version: &str,
        attachment: &AttachmentReply,
        namespace: &str,
        resolver: &Dns,
    ) -> Value {
        version.clone_into(&mut self.cni_version);

        let index = i64::try_from(self.interfaces.len()).ok();
        let mut other = Map::new();
        other.insert("mac".to_owned(), json!(attachment.mac));

        // The `mtu` field was added in CNI 1.1.0.
        if version == "1.1.0" {
            other.insert("mtu".to_owned(), json!(attachment.mtu));
        }
        self.interfaces.push(Interface {
            name: attachment.interface.clone(),
            sandbox: namespace.to_owned(),
            other,
        });

        for &address in &attachment.addresses {
            let mut other = Map::new();
            other.insert("gateway".to_owned(), json!(attachment.gateway_of(address)));

            // CNI 1.0.0 removed the IP version from addresses, but 0.4.0 requires it.
            if version == "0.4.0" {
                let family = if address.addr().is_ipv4() { "4" } else { "6" };
                other.insert("version".to_owned(), json!(family));
            }
            self.ips.push(Address {
                address,
                interface: index,
                other,
            });
        }

        // List our server first, because any other would answer NXDOMAIN for the swarm's names.
        let server = attachment.dns_server.to_string();
        self.dns.nameservers.retain(|other| *other != server);
        self.dns.nameservers.insert(0, server);
        self.dns.domain = resolver.domain.clone().or(self.dns.domain);
        append_new(&mut self.dns.search, &resolver.search);
        append_new(&mut self.dns.options, &resolver.options);
        json!(self)
    }

    /// Checks that this result contains the attachment's interface and addresses. We ignore extra
    /// addresses, which later plugins may add, and prefix lengths, which change when a network
    /// grows.
    pub(super) fn compare(&self, attachment: &AttachmentReply) -> Result<(), PluginError> {
        let name = &attachment.interface;
        let position = self
            .interfaces
            .iter()
            .position(|interface| interface.name == *name && !interface.sandbox.is_empty());
        let Some(position) = position else {
            let reason = format!("prevResult has no interface {name}");
            return Err(PluginError::Broken { reason });
        };

        let index = i64::try_from(position).ok();
        for address in attachment.addresses.iter().map(IpNet::addr) {
            if !self
                .ips
                .iter()
                .any(|ip| ip.interface == index && ip.address.addr() == address)
            {
                let reason = format!("{name} has the address {address}, which prevResult lacks");
                return Err(PluginError::Broken { reason });
            }
        }
        Ok(())
    }
}

fn append_new(list: &mut Vec<String>, items: &[String]) {
    for item in items {
        if !list.contains(item) {
            list.push(item.clone());
        }
    }
}
