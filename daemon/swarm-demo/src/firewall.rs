//! A firewall in the demo's switch. As with a cloud provider's firewall, the nodes cannot see its rules.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use overlay_linux::netns::NetNs;
use overlay_linux::nft::{
    BaseChain, Chain, Family, Field, Hook, Nft, NftError, Rule, Ruleset, TableKey, Verdict,
};

/// The names of two nodes.
pub(crate) type NodePair = [String; 2];

/// The pairs of nodes between which VXLAN packets are dropped.
#[derive(Debug, Default)]
pub(crate) struct Firewall {
    blocked: BTreeMap<NodePair, [Ipv4Addr; 2]>,
}

impl Firewall {
    pub(crate) fn blocked(&self) -> impl Iterator<Item = &NodePair> {
        self.blocked.keys()
    }

    /// Blocks VXLAN in both directions between two nodes with the given addresses. `None` unblocks it.
    pub(crate) fn set(
        &mut self,
        switch: &NetNs,
        mut nodes: NodePair,
        addresses: Option<[Ipv4Addr; 2]>,
    ) -> Result<(), NftError> {
        nodes.sort();
        let mut blocked = self.blocked.clone();
        match addresses {
            Some(addresses) => blocked.insert(nodes, addresses),
            None => blocked.remove(&nodes),
        };

        Nft::open_in(switch)?.reconcile(&rules(blocked.values()))?;
        self.blocked = blocked;
        Ok(())
    }
}

fn rules<'a>(blocked: impl Iterator<Item = &'a [Ipv4Addr; 2]>) -> Ruleset {
    let mut chain = Chain::base(BaseChain::filter(Hook::Forward, 0));
    for &[a, b] in blocked {
        chain = chain.rule(drop_vxlan(a, b)).rule(drop_vxlan(b, a));
    }

    let mut ruleset = Ruleset::default();
    let table = ruleset.table(TableKey::new(Family::Bridge, "demo"));
    table.chain("forward", chain);
    ruleset
}

fn drop_vxlan(source: Ipv4Addr, destination: Ipv4Addr) -> Rule {
    Rule::new()
        .when(Field::IpSource, source)
        .when(Field::IpDestination, destination)
        .when(Field::UdpDestination, VXLAN_PORT)
        .verdict(Verdict::Drop)
}

const VXLAN_PORT: u16 = 4789;
