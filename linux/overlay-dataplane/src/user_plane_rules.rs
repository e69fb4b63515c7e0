//! nf_tables rules of the node's namespace that pass VXLAN datagrams to the user-space data plane.
//!
//! The kernel's VXLAN devices occupy the UDP port. A `tproxy` rule passes the datagrams of the
//! other networks, selected by VNI, to the socket of the user-space data plane. The host's own
//! firewall rules see them with the port of VXLAN.

use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, Rule, Ruleset, Set, Statement, TableKey, Type, Verdict,
};

use super::{
    desired_state::DesiredState, ip_fields::IpFields, link_names::overlay_link_name,
    user_plane::local_addr,
};

/// Adds the tables if the user-space data plane forwards any network.
pub(super) fn add_tables(ruleset: &mut Ruleset, state: &DesiredState) {
    let Some(underlay) = &state.underlay else {
        return;
    };
    let networks = state
        .overlays
        .values()
        .filter(|network| network.is_in_user_space());
    let mut vnis = networks.map(|network| network.vni).peekable();
    if vnis.peek().is_none() {
        return;
    }
    let socket = local_addr(underlay);
    if socket.port() != underlay.port {
        let ip = IpFields::of(underlay.addr);
        let steer = Rule::new()
            .when_in(Field::IifName, underlay.devices.iter().map(String::as_str))
            .when(ip.destination, underlay.addr)
            .when(Field::UdpDestination, underlay.port)
            .when_in_set(Field::VxlanVni, "vnis")
            .then(Statement::TransparentProxy(socket))
            .verdict(Verdict::Accept);
        ruleset
            .table(ip.table("swarm-user"))
            .set("vnis", vnis.fold(Set::keys([Type::Vni]), Set::member))
            .chain(
                "steer",
                Chain::base(BaseChain::filter(Hook::Prerouting, -150)).rule(steer),
            );
    }
    // Only the user-space data plane reads the packets of these tasks; the host's own stack must
    // not see them.
    let table = ruleset.table(TableKey::netdev("swarm-user"));
    for (id, task) in &state.tasks {
        for link in state
            .interfaces(task)
            .filter(|link| link.network.is_in_user_space())
        {
            let device = overlay_link_name(link.index, *id).to_string();
            let hook = Hook::Ingress {
                device: device.clone(),
            };
            let drop_all =
                Chain::base(BaseChain::filter(hook, 0)).rule(Rule::new().verdict(Verdict::Drop));
            table.chain(format!("silent-{device}"), drop_all);
        }
    }
}
