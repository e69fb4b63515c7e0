//! The data plane of the example node, in the real kernel.

use ipnet::IpNet;
use overlay_linux::link::{Change, IpVersion, Op, Route};
use tokio::time::timeout;

use super::{
    super::{
        DataPlane,
        desired_state::{MeshSubnets, OverlayEndpoints},
        direct_tasks, link_names, links,
        published_ports::PortChanges,
        report::SyncReport,
    },
    *,
};

#[test]
#[expect(clippy::disallowed_types, reason = "the kernel is tested")]
fn ingress_nodes_with_the_last_byte_255_reach_a_task() {
    use std::net::{SocketAddr, TcpListener, TcpStream};

    if !nix::unistd::geteuid().is_root() {
        println!("skipped: needs root");
        return;
    }
    let netns = create_netns().unwrap();
    let state = example_state(&netns, HostIpv6::Missing, false);
    let task = state.tasks.values().next().unwrap();
    let by_node = state.mesh_subnets(IpVersion::V4)[&task.bridge_addr];
    let direct = IpNet::V4(direct_tasks::subnet(&state, task).unwrap());
    let _ = links::prepare_task(&state, task, &MeshSubnets::new(&state)); // the route needs the uplink, which is missing
    Netlink::open_in(&netns)
        .unwrap()
        .set_up(&LinkName::new("lo").unwrap())
        .unwrap();
    let connect = || {
        let _listener = TcpListener::bind("0.0.0.0:80").unwrap();
        [by_node, direct].map(|subnet| {
            let to = SocketAddr::new(subnet.broadcast(), 80);
            TcpStream::connect(to)
                .map(drop)
                .map_err(|error| format!("{to}: {error}"))
        })
    };
    assert_eq!(netns.run(connect).unwrap(), [Ok(()), Ok(())]);
}

#[test]
fn this_kernel_accepts_everything_that_a_node_programs() {
    if !nix::unistd::geteuid().is_root() {
        println!("skipped: needs root; the end-to-end tests check it as an ordinary user");
        return;
    }
    assert_eq!(check_kernel(), Ok(()));
}
#[test]
fn a_changed_port_needs_no_pass_and_leaves_nothing_to_do() {
    if !nix::unistd::geteuid().is_root() {
        println!("skipped: needs root");
        return;
    }
    let (node, task, neighbour) = (
        create_netns().unwrap(),
        create_netns().unwrap(),
        create_netns().unwrap(),
    );
    create_uplink(&node, &neighbour).unwrap();
    let checked = node.run(move || {
        let mut state = example_state(&task, HostIpv6::Disabled, false);
        let mut reconciler = Reconciler::new(UserPlaneHandle::default(), watch::Sender::default());
        assert_eq!(compare(&mut reconciler, &state).failures, []);
        while compare(&mut reconciler, &state).steps > 0 {} // until nothing is left to do
        let web = PortKey::new(Protocol::Tcp, 8080);
        let mut backends = PortBackends::clone(state.published_ports.get(&web).unwrap());
        backends.nodes.pop_first();
        let backends = Arc::new(backends);
        assert!(reconciler.update_ports(PortChanges([(web, Some(Arc::clone(&backends)))].into())));
        state.published_ports.set(web, Some(Arc::clone(&backends)));
        assert_eq!(
            compare(&mut reconciler, &state).steps,
            0,
            "the kernel is as desired"
        );

        assert!(reconciler.update_ports(PortChanges([(web, None)].into())));
        state.published_ports.set(web, None);
        assert_eq!(
            compare(&mut reconciler, &state).steps,
            0,
            "the kernel is as desired"
        );
        assert!(
            !reconciler.update_ports(PortChanges([(web, Some(backends))].into())),
            "a new port must be reserved"
        );
        assert_eq!(reconciler.sync(state).steps, 0);
    });
    checked.unwrap();
}

/// A complete pass finds nothing to do after each of them. That they read nothing shows in a
/// deleted route, which they do not restore.
#[test]
fn changes_are_applied_completely_without_reading_the_kernel() {
    let [Ok(node), Ok(task), Ok(neighbour)] = [(); 3].map(|()| create_netns()) else {
        return println!("skipped: needs root");
    };
    create_uplink(&node, &neighbour).unwrap();
    let checked = node.run(move || {
        let mut state = example_state(&task, HostIpv6::Disabled, false);
        let mut reconciler = Reconciler::new(UserPlaneHandle::default(), watch::Sender::default());
        while compare(&mut reconciler, &state).steps > 0 {}
        let first = state.tasks.values().next().unwrap().clone();
        let route = Route::on_link(
            parse("172.18.0.2/32"),
            LinkName::new(link_names::GATEWAY_BRIDGE).unwrap(),
        );
        let damage = [Op::new(Change::DeleteRoute { route })];
        for step in 0..40_u8 {
            change(&mut state, &first, step);
            assert!(Netlink::open().unwrap().apply(&damage).is_ok());
            let report = reconciler.sync(state.clone());
            assert!(
                report.failures.is_empty() && report.steps > 0,
                "step {step}: {report:?}"
            );
            assert_eq!(compare(&mut reconciler, &state).steps, 1, "step {step}");
        }
    });
    checked.unwrap();
}

#[test]
fn the_route_for_answers_of_a_task_is_restored_with_its_link() {
    let [Ok(node), Ok(task), Ok(neighbour)] = [(); 3].map(|()| create_netns()) else {
        return println!("skipped: needs root");
    };
    create_uplink(&node, &neighbour).unwrap();
    let checked = node.run(move || {
        let state = example_state(&task, HostIpv6::Disabled, false);
        let mut reconciler = Reconciler::new(UserPlaneHandle::default(), watch::Sender::default());
        while compare(&mut reconciler, &state).steps > 0 {}
        let (id, desired) = state.tasks.first_key_value().unwrap();
        let name = link_names::gateway_link_name(state.interfaces(desired).count(), *id);
        assert!(
            Netlink::open()
                .unwrap()
                .apply(&[Op::new(Change::DeleteLink {
                    name,
                    group: links::scope().group()
                })])
                .is_ok()
        );
        reconciler.forget_links();
        assert_eq!(reconciler.sync(state.clone()).failures, []);
        assert_eq!(
            links::prepare_task(&state, desired, &MeshSubnets::new(&state)).unwrap(),
            0
        );
    });
    checked.unwrap();
}

#[test]
fn changed_endpoints_are_applied_without_a_pass() {
    let [Ok(node), Ok(task), Ok(neighbour)] = [(); 3].map(|()| create_netns()) else {
        return println!("skipped: needs root");
    };
    create_uplink(&node, &neighbour).unwrap();
    let checked = node.run(move || {
        let mut state = example_state(&task, HostIpv6::Missing, false).without_ipv6();
        let mut reconciler = Reconciler::new(UserPlaneHandle::default(), watch::Sender::default());
        while compare(&mut reconciler, &state).steps > 0 {}
        for (host, is_present) in [(20, true), (21, true), (20, false), (9, false)] {
            for (number, (id, network)) in (1..).zip(&mut state.overlays) {
                let ip = IpAddr::from([10, 0, number, host]);
                let endpoint = RemoteEndpoint {
                    ip,
                    mac: mac(number, host),
                    vtep: parse("192.0.2.2"),
                };
                network.remote.set(endpoint, is_present.then_some(()));
                let backends = network.remote.keys().map(|remote| remote.ip).collect();
                state
                    .vips
                    .get_mut(id)
                    .unwrap()
                    .set([10, 0, number, 2].into(), Some(backends));
            }
            let remote = state
                .overlays
                .iter()
                .map(|(id, network)| (*id, network.remote.clone()))
                .collect();
            assert!(reconciler.update_overlays(OverlayEndpoints {
                vips: state.vips.clone(),
                remote
            }));
            assert_eq!(compare(&mut reconciler, &state).steps, 0, "{host}");
        }
    });
    checked.unwrap();
}

/// There is no periodic check in this test. The second route is deleted while the data plane makes
/// changes of its own.
#[test]
fn changes_by_other_programs_are_repaired_after_their_notification() {
    let [Ok(node), Ok(task), Ok(neighbour)] = [(); 3].map(|()| create_netns()) else {
        return println!("skipped: needs root");
    };
    create_uplink(&node, &neighbour).unwrap();
    let (states, desired) =
        watch::channel(example_state(&task, HostIpv6::Missing, false).without_ipv6());
    let first = states.borrow().tasks.values().next().unwrap().clone();
    let test = async {
        let plane = DataPlane::start(
            move |_| Ok(desired.borrow().clone()),
            crate::dataplane::EndpointUpdate::default,
            Duration::from_secs(3600),
        );
        plane.enable();
        assert_eq!(plane.sync().await.failures, []);
        let (netlink, mut reports) = (Netlink::open().unwrap(), plane.reports());
        let route = Route::on_link(
            parse("172.18.0.2/32"),
            LinkName::new(link_names::GATEWAY_BRIDGE).unwrap(),
        );
        for has_own_changes in [false, true] {
            // New links report changes of their own for a while.
            while timeout(Duration::from_millis(1500), reports.changed())
                .await
                .is_ok()
            {}
            if has_own_changes {
                states.send_modify(|state| change(state, &first, 1));
                plane.notify_changed();
                tokio::task::yield_now().await;
            }
            assert!(
                netlink
                    .apply(&[Op::new(Change::DeleteRoute {
                        route: route.clone()
                    })])
                    .is_ok()
            );
            while !netlink.routes().unwrap().contains(&route) {
                timeout(Duration::from_secs(20), reports.changed())
                    .await
                    .unwrap()
                    .unwrap();
            }
        }
        plane.stop().await;
    };
    node.run(|| {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
            .block_on(test)
    })
    .unwrap();
}

/// Starts or ends one of three local tasks, or one of two on another node.
fn change(state: &mut DesiredState, first: &DesiredTask, step: u8) {
    let host = 20 + (step * 3 + step / 7) % 5;
    let id = TaskId::from_random([host; 16]);
    state
        .tasks
        .values_mut()
        .for_each(|task| task.has_non_tcp_ports = step % 4 < 2);
    if host >= 23 {
        for (number, network) in (1..).zip(state.overlays.values_mut()) {
            for ip in addresses(number, host) {
                let endpoint = RemoteEndpoint {
                    ip,
                    mac: mac(number, host),
                    vtep: parse("192.0.2.2"),
                };
                network.remote.set(
                    endpoint,
                    network.remote.get(&endpoint).is_none().then_some(()),
                );
            }
        }
    } else if state.tasks.remove(&id).is_none() {
        let mut task = DesiredTask {
            netns: create_netns().unwrap(),
            host_ports: Vec::new(),
            ..first.clone()
        };
        (task.bridge_addr, task.ingress_addr) =
            ([172, 18, 0, host].into(), Some([10, 0, 0, host].into()));
        for (number, interface) in (1..).zip(&mut task.interfaces) {
            interface.addresses = vec![parse(&format!("10.0.{number}.{host}/24"))];
            interface.mac = mac(number, host);
        }
        state.tasks.insert(id, task);
        // The port keeps the task after its end, as it does until the record has changed.
        let port = *state.published_ports.keys().next().unwrap();
        let mut backends = PortBackends::clone(state.published_ports.get(&port).unwrap());
        backends.local_tasks.insert(id, 80);
        state.published_ports.set(port, Some(Arc::new(backends)));
    }
}

fn compare(reconciler: &mut Reconciler, state: &DesiredState) -> SyncReport {
    reconciler.forget_all();
    reconciler.sync(state.clone())
}
