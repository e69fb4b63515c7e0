//! Advertised addresses that the host does not have.

use swarm_io::addresses::{MappedAddr, NodeAddresses};

use super::{Cause, Finding};
use crate::wording::wording;

/// Reports each address that may be mistyped. The control plane address is verified as soon as another node
/// joins, so it is only reported while this node is alone.
pub fn examine(addresses: &NodeAddresses, may_have_peers: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !addresses.control.is_confirmed && !may_have_peers {
        findings.push(unconfirmed(
            addresses.control,
            "no other node has reached it yet",
            &wording().correct_advertised_address(),
        ));
    }

    let MappedAddr {
        advertised, local, ..
    } = addresses.data_path;
    if !addresses.data_path.is_confirmed && advertised != addresses.control.advertised {
        findings.push(unconfirmed(
            addresses.data_path,
            "otherwise its tasks cannot reach other nodes",
            &wording().confirm_data_path(advertised, local),
        ));
    }
    findings
}

fn unconfirmed(addr: MappedAddr, doubt: &str, remedy: &str) -> Finding {
    let problem = format!(
        "this node advertises {}, which its host does not have, and assumes 1:1 NAT to {}; {doubt}",
        addr.advertised, addr.local
    );
    Finding::new(Cause::UnconfirmedAddress, problem, remedy).about(addr.advertised.to_string())
}
