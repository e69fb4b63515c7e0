//! Only links that an owner has created are changed or deleted.

use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::link::{
    Change, Desired, FdbEntry, Interface, Link, LinkError, LinkGroup, Netlink, NetnsLink, Op,
    Ownership, Vxlan,
};
use overlay_linux::netns::NetNs;

use crate::common::{name, netns, ownership, reconcile, reconcile_fully, vni};

#[test(namespaces)]
fn foreign_links_survive_whatever_their_names() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let container = Arc::new(NetNs::create().unwrap());
    create_foreign(&netlink, "veth1a2b3c4", Link::veth(eth0(&container)));
    create_foreign(&netlink, "br-0123456789ab", Link::bridge());
    create_foreign(&netlink, "ob001002", Link::bridge());
    let before = netlink.interfaces().unwrap();

    reconcile_fully(&netlink, &desired([("ob001001", Link::bridge())]));
    assert_eq!(owned_links(&netlink, &ownership()), ["ob001001"]);

    reconcile_fully(&netlink, &Desired::default());
    assert_eq!(netlink.interfaces().unwrap(), before);
}

#[test(namespaces)]
fn links_that_are_deleted_together_take_no_others_with_them() {
    let netlink = Netlink::open_in(&netns()).unwrap();
    create_foreign(&netlink, "foreign", Link::bridge());
    let all = ["a", "b", "c", "kept"].map(|name| (name, Link::bridge()));
    reconcile_fully(&netlink, &desired(all));

    let group = ownership().group();
    let ops = ["a", "foreign", "b", "missing", "c"].map(|link| {
        let name = name(link);
        Op::new(Change::DeleteLink { name, group })
    });
    assert!(netlink.apply(&ops).is_ok());

    let interfaces = netlink.interfaces().unwrap();
    let mut names: Vec<&str> = interfaces
        .iter()
        .map(|interface| interface.name.as_str())
        .collect();
    names.sort_unstable();
    assert_eq!(names, ["foreign", "kept", "lo"]);
}

#[test(namespaces)]
fn a_deletion_that_a_crash_has_interrupted_is_finished() {
    let netlink = Netlink::open_in(&netns()).unwrap();
    let ops = ["ob1", "ob2"].map(|link| {
        Op::new(Change::CreateLink {
            name: name(link),
            link: Link::bridge(),
            group: ownership().group().for_deletion(),
        })
    });
    assert!(netlink.apply(&ops).is_ok());

    reconcile_fully(&netlink, &desired([("ob1", Link::bridge())]));
    assert_eq!(owned_links(&netlink, &ownership()), ["ob1"]);
    assert_eq!(netlink.interface("ob2").unwrap(), None);
}

#[test(namespaces)]
fn two_owners_share_a_namespace() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let second = Ownership::new("second");
    let of_second = desired([("ob2", Link::bridge())]);
    assert!(netlink.reconcile(&second, &of_second).unwrap().is_ok());

    reconcile_fully(&netlink, &desired([("ob1", Link::bridge())]));
    assert!(netlink.reconcile(&second, &of_second).unwrap().is_noop());

    reconcile_fully(&netlink, &Desired::default());
    assert!(owned_links(&netlink, &ownership()).is_empty());
    assert_eq!(owned_links(&netlink, &second), ["ob2"]);
}

#[test(namespaces)]
fn a_foreign_link_with_a_desired_name_is_an_error_and_stays_unchanged() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    create_foreign(&netlink, "ob1", Link::bridge());
    create_foreign(&netlink, "ov1", Link::bridge());
    let before = netlink.interfaces().unwrap();

    let address: IpNet = "10.0.1.1/24".parse().unwrap();
    let mut desired = desired([
        ("ob1", Link::bridge().with_address(address)),
        ("ov1", tunnel(1)),
        ("ov2", tunnel(2).with_master(name("ob1"))),
    ]);
    desired
        .sysctls
        .insert("net.ipv4.conf.ob1.arp_ignore".into(), "8".into());
    let report = netlink.reconcile(&ownership(), &desired).unwrap();

    let errors: Vec<String> = report
        .failed
        .iter()
        .map(|(_, error)| error.to_string())
        .collect();
    assert_eq!(
        errors,
        [
            r#"link "ob1": create: link "ob1" already exists and belongs to another program"#,
            r#"link "ov1": create: link "ov1" already exists and belongs to another program"#,
        ]
    );
    let done: Vec<String> = report.done.iter().map(Op::to_string).collect();
    assert_eq!(done, [r#"link "ov2": create"#, r#"link "ov2": set up"#]);

    reconcile_fully(&netlink, &Desired::default());
    assert_eq!(netlink.interfaces().unwrap(), before);
}

#[test(namespaces)]
fn an_update_does_not_delete_a_link_that_another_program_has_replaced() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let applied = desired([("ob1", Link::bridge()), ("ob2", Link::bridge())]);
    reconcile(&netlink, &applied);
    netlink.delete_link(&name("ob1")).unwrap();
    create_foreign(&netlink, "ob1", Link::bridge());

    let report = netlink
        .update(&ownership(), &applied, &Desired::default())
        .unwrap();

    assert!(report.is_ok(), "{report}");
    assert!(netlink.interface("ob1").unwrap().is_some());
    assert!(netlink.interface("ob2").unwrap().is_none());
}

#[test(namespaces)]
fn an_existing_link_is_configured_and_keeps_what_it_has() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let flannel = Ownership::new("flannel");
    let mut of_flannel = desired([("flannel.1", tunnel(1))]);
    of_flannel.fdb.insert(FdbEntry {
        dev: name("flannel.1"),
        mac: MacAddr::new([2, 0, 0, 0, 0, 9]),
        dst: "192.0.2.9".parse().unwrap(),
        vni: None,
    });
    assert!(netlink.reconcile(&flannel, &of_flannel).unwrap().is_ok());

    let configured = Link::existing().with_mtu(1400_u32);
    reconcile_fully(&netlink, &desired([("flannel.1", configured)]));
    reconcile_fully(&netlink, &Desired::default());

    assert_eq!(interface(&host, "flannel.1").mtu, 1400);
    assert!(netlink.reconcile(&flannel, &of_flannel).unwrap().is_noop());
}

#[test(namespaces)]
fn only_owned_macvlans_are_changed_or_deleted() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let ours = Arc::new(NetNs::create().unwrap());
    let theirs = Arc::new(NetNs::create().unwrap());
    create_foreign(&netlink, "lan", Link::bridge());
    create_foreign(
        &netlink,
        "theirs",
        Link::macvlan(name("lan"), eth0(&theirs)),
    );
    let before = interface(&theirs, "eth0");

    let desired = desired([
        ("ours", Link::macvlan(name("lan"), eth0(&ours))),
        ("theirs", Link::macvlan(name("lan"), eth0(&theirs))),
    ]);
    let report = netlink.reconcile(&ownership(), &desired).unwrap();
    assert!(
        matches!(report.failed[..], [(_, LinkError::NameTaken { .. })]),
        "{report}"
    );
    assert!(interface(&ours, "eth0").up);

    reconcile_fully(&netlink, &Desired::default());
    assert_eq!(
        Netlink::open_in(&ours).unwrap().interface("eth0").unwrap(),
        None
    );
    assert_eq!(interface(&theirs, "eth0"), before);
}

#[test(namespaces)]
fn an_owner_can_reconcile_the_namespace_of_its_veth_peer() {
    let host = netns();
    let task = Arc::new(NetNs::create().unwrap());
    let netlink = Netlink::open_in(&host).unwrap();
    reconcile_fully(&netlink, &desired([("ve1", Link::veth(eth0(&task)))]));

    let inside = Netlink::open_in(&task).unwrap();
    let report = inside
        .reconcile(&Ownership::new("test"), &Desired::default())
        .unwrap();

    assert!(report.is_noop(), "{report}");
    assert_eq!(
        interface(&task, "eth0").group,
        ownership().group().in_other_namespaces()
    );
}

/// Creates a link as programs do that set no group.
fn create_foreign(netlink: &Netlink, link_name: &str, link: Link) {
    let change = Change::CreateLink {
        name: name(link_name),
        link,
        group: LinkGroup::default(),
    };
    let report = netlink.apply(&[Op::new(change)]);
    assert!(report.is_ok(), "{report}");
}

fn desired<const N: usize>(links: [(&str, Link); N]) -> Desired {
    Desired {
        links: links.map(|(key, link)| (name(key), link)).into(),
        ..Desired::default()
    }
}

fn tunnel(id: u32) -> Link {
    Link::vxlan(Vxlan::new(vni(id), "192.0.2.1".parse().unwrap()))
}

fn eth0(netns: &Arc<NetNs>) -> NetnsLink {
    NetnsLink::new(Arc::clone(netns), name("eth0"))
}

fn interface(netns: &NetNs, name: &str) -> Interface {
    Netlink::open_in(netns)
        .unwrap()
        .interface(name)
        .unwrap()
        .unwrap()
}

fn owned_links(netlink: &Netlink, ownership: &Ownership) -> Vec<String> {
    let mut interfaces = netlink.interfaces().unwrap();
    interfaces.retain(|interface| interface.group == ownership.group());
    interfaces
        .iter()
        .map(|interface| interface.name.to_string())
        .collect()
}
