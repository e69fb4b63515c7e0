//! An embedding program finds out what is wrong with its cluster and with the connections of its attachments.

use std::net::TcpListener;

use overlay_lab::Lab;
use overlay_linux::{
    link::{Change, LinkName, Netlink, Op},
    netns::NetNs,
};
use swarm_node::{
    AccessPolicy, AttachOptions, Cause, ErrorKind, NetworkOptions, Role,
    diagnosis::{LinkState, StepKind, TraceRequest},
};
use test_harness::wait_until;

use super::{Machine, TIMEOUT, web, wording::is_for_the_daemon};

#[test(namespaces)]
fn a_misspelt_policy_is_found_and_traced_between_attachments() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let worker = second.join(&manager, Role::Worker);

    let server = first.sandbox("web-1");
    let client = second.sandbox("client");
    let member = first
        .run(manager.attach(server.options.clone().member_of("web")))
        .unwrap();
    let _client = second.run(worker.attach(client.options.clone())).unwrap();
    let netns = NetNs::open(&server.path).unwrap();
    let _listener = netns
        .run(|| TcpListener::bind("0.0.0.0:80"))
        .unwrap()
        .unwrap();
    first.run(member.set_ready(true)).unwrap();

    let trace = |from, to| first.run(manager.trace(TraceRequest::new(from, to)));
    wait_until("the trace connects", TIMEOUT, || {
        trace("client", "web:80").is_ok_and(|trace| trace.connected)
    });
    assert_eq!(
        trace("nobody", "web:80").unwrap_err().kind(),
        ErrorKind::NotFound
    );
    assert_eq!(
        trace("client", "web:x").unwrap_err().kind(),
        ErrorKind::InvalidArgument
    );

    let failing_step = |to| {
        let trace = trace("client", to).unwrap();
        assert!(!is_for_the_daemon(&format!("{trace:?}")), "{trace:?}");
        trace.failure().map(|step| step.kind)
    };
    assert_eq!(failing_step("webb:80"), Some(StepKind::Dns));
    assert_eq!(failing_step("web:81"), Some(StepKind::Socket));

    let policy = AccessPolicy::default().allow_from("wbe:80/tcp".parse().unwrap());
    first
        .run(manager.ensure_service(web().access(policy)))
        .unwrap();
    wait_until("the policy denies it", TIMEOUT, || {
        failing_step("web:80") == Some(StepKind::Policy)
    });

    let finding = manager
        .cluster_findings()
        .into_iter()
        .find(|finding| finding.cause == Cause::UnknownClient)
        .unwrap();
    assert_eq!(finding.object, "web");
    assert!(finding.remedy.contains("ensure_service"), "{finding}");
    assert_eq!(worker.cluster_findings(), []);

    wait_until("a worker learns of the manager's tunnel", TIMEOUT, || {
        let diagnosis = second.run(worker.diagnose()).unwrap();
        assert!(diagnosis.cluster_findings.contains(&finding));
        diagnosis.nodes[0]
            .report
            .iter()
            .flat_map(|report| &report.links)
            .any(|link| Some(link.peer) == worker.status().id && link.state == LinkState::Up)
    });
}

#[test(namespaces)]
fn a_finding_of_the_data_plane_calls_a_network_by_its_name() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);

    // The tunnels over such a link are too small for IPv6.
    let change = Change::SetMtu {
        name: LinkName::new("eth1").unwrap(),
        mtu: 1280,
    };
    let netlink = Netlink::open_in(machine.host.netns()).unwrap();
    assert!(
        netlink
            .apply(&[Op {
                netns: None,
                change
            }])
            .is_ok()
    );

    let node = machine.manager();
    machine
        .run(node.ensure_network(NetworkOptions::new("dual").ipv6()))
        .unwrap();
    let sandbox = machine.sandbox("client");
    let options = AttachOptions::namespace("client", &sandbox.path, "dual");
    let _attachment = machine.run(node.attach(options)).unwrap();

    wait_until("the network is named", TIMEOUT, || {
        node.findings()
            .iter()
            .any(|finding| finding.problem.starts_with("network dual: IPv6 needs"))
    });
}
