//! Reads back which ports the rules of a previous data plane serve.

use std::{collections::BTreeSet, net::IpAddr};

use overlay_linux::nft::{Nft, NftError, Type, Value};

use super::{TABLE, entry::KEPT, port_maps::PORTS, unserved::UNSERVED};
use crate::{PortKey, Protocol, model::ip_fields::IpFields};

/// The ports whose traffic goes to workloads, or would if one were ready.
#[derive(Debug, Default)]
pub(crate) struct ServedPorts {
    pub(crate) ports: BTreeSet<PortKey>,
    /// The addresses at which other programs have kept those ports.
    pub(crate) kept: BTreeSet<(PortKey, IpAddr)>,
}

impl ServedPorts {
    pub(crate) fn read() -> Result<Self, NftError> {
        let observed = Nft::open()?.observe()?;

        let mut served = Self::default();
        for ip in IpFields::BOTH {
            let table = ip.table(TABLE);
            for set in [PORTS, UNSERVED] {
                for key in observed.keys(&table, set, &[Type::Protocol, Type::Port]) {
                    served.ports.extend(parse_port(&key));
                }
            }
            for key in observed.keys(&table, KEPT, &[ip.address_type, Type::Protocol, Type::Port]) {
                if let [Value::Ip(addr), port @ ..] = key.as_slice() {
                    served.kept.extend(parse_port(port).zip(Some(*addr)));
                }
            }
        }
        Ok(served)
    }
}

fn parse_port(key: &[Value]) -> Option<PortKey> {
    let [number, Value::Number(port)] = key else {
        return None;
    };
    let protocol = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp]
        .into_iter()
        .find(|protocol| Value::from(protocol.number()) == *number)?;
    Some(PortKey::new(protocol, u16::try_from(*port).ok()?))
}
