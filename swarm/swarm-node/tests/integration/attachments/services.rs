//! Services without tasks, readiness and events.

use std::{
    collections::BTreeSet,
    net::{IpAddr, TcpListener},
    time::Duration,
};

use serde_json::json;
use swarm_node::{
    AccessPolicy, Attachment, Error, ErrorKind, Event, HostPort, NetworkOptions, Service,
    ServiceOptions, ServicePolicy,
};
use test_harness::wait_until;
use tokio::time::timeout;

use super::{Container, ask, set};
use crate::cluster::{CLIENT, Cluster, TIMEOUT};

#[test(namespaces)]
fn members_get_connections_exactly_while_they_are_ready() {
    let cluster = Cluster::with_app(2);
    let web = ensure(
        &cluster,
        ServiceOptions::new("web", "app").publish_tcp(8080, 80),
    );
    let client = Container::new("client");
    cluster.attach(0, client.options("app"));

    let servers = [Container::serving("a"), Container::serving("b")];
    let a = cluster.attach(0, servers[0].options("app").member_of(&web));
    let b = cluster.attach(1, servers[1].options("app").member_of(&web));
    assert!(!a.is_ready);
    assert_eq!(client.ask("web"), None);

    cluster.set_ready(0, &a, true);
    cluster.set_ready(1, &b, true);
    assert_eq!(client.resolve("web"), Some(web.virtual_ips[0]));

    for _ in 0..2 {
        wait_until("both serve", TIMEOUT, || {
            servers_of(&cluster, &client) == set(["a", "b"])
        });

        let draining = b.clone();
        cluster
            .run(1, async move { draining.drain(TIMEOUT).await })
            .unwrap();
        assert_eq!(servers_of(&cluster, &client), set(["a"]));
        assert!(ask(&client.netns, (b.addresses[0].addr(), 80).into()).is_ok());

        cluster.set_ready(1, &b, true);
    }

    // Also the last member gets nothing.
    for (node, member) in [(0, a), (1, b)] {
        cluster
            .run(node, async move { member.drain(TIMEOUT).await })
            .unwrap();
    }
    assert_eq!(servers_of(&cluster, &client), set(["failed"]));
}

#[test(namespaces)]
fn the_options_of_a_service_fix_its_vip_prefer_local_members_and_limit_its_clients() {
    let cluster = Cluster::with_app(1);
    let friends = ensure(&cluster, ServiceOptions::new("friends", "app"));
    let IpAddr::V4(other_vip) = friends.virtual_ips[0] else {
        panic!("{friends:?}")
    };
    let vip = IpAddr::V4((other_vip.to_bits() + 100).into());

    let policy = AccessPolicy::default().allow_from("friends:80".parse().unwrap());
    let options = ServiceOptions::new("web", "app");
    ensure(
        &cluster,
        options
            .clone()
            .virtual_ip(vip)
            .balancing(ServicePolicy::PreferLocal)
            .access(policy.clone()),
    );

    // A caller that does not know about these options leaves them as they are.
    let web = ensure(&cluster, options);
    assert_eq!((&web.virtual_ips, &web.access), (&vec![vip], &policy));

    let servers = [Container::serving("remote"), Container::serving("local")];
    let (friend, stranger) = (Container::new("friend"), Container::new("stranger"));
    cluster.attach(1, friend.options("app").member_of(&friends));

    // The managers learn about a standalone attachment's policy before it starts.
    cluster.attach(1, stranger.options("app").access(policy));
    assert!(cluster.read(0, |state| {
        state
            .attachments()
            .values()
            .any(|attachment| attachment.name == "stranger" && attachment.has_own_allow_from())
    }));

    for (node, name) in ["remote", "local"].into_iter().enumerate() {
        let member = cluster.attach(node, servers[node].options("app").member_of(&web));
        cluster.set_ready(node, &member, true);
        friend.wait_for("web", name);
    }

    assert!((0..8).all(|_| friend.ask("web").unwrap().starts_with("local ")));
    assert_eq!(
        (stranger.resolve("web"), stranger.ask("web")),
        (Some(vip), None)
    );
}

#[test(slow, namespaces)]
fn members_follow_their_sockets_and_the_managers_learn_about_it() {
    let cluster = Cluster::with_app(1);
    let web = ensure(
        &cluster,
        ServiceOptions::new("web", "app").publish_tcp(8080, 80),
    );
    let client = Container::new("client");
    cluster.attach(0, client.options("app"));

    let (early, late) = (Container::serving("early"), Container::new("late"));
    cluster.attach(0, early.options("app").member_of(&web).follow_sockets());
    let options = late.options("app").member_of(&web).follow_sockets();
    let member = cluster.attach(1, options.host_port(HostPort::tcp(9000, 80)));

    let expect_running = |count: u64| {
        wait_until(&format!("{count} members are running"), TIMEOUT, || {
            cluster.read(0, |state| {
                let service = state.find_service("web").unwrap();
                state.replica_counts(service).running == count
            })
        });
    };
    let expect_only_early = || {
        expect_running(1);
        wait_until("only one member serves", TIMEOUT, || {
            servers_of(&cluster, &client) == set(["early"])
        });
        wait_until("the other one has its name", TIMEOUT, || {
            client.resolve("late") == Some(member.addresses[0].addr())
        });
    };

    expect_only_early();
    let listener = late.netns.run(|| TcpListener::bind("[::]:80").unwrap());
    expect_running(2);
    drop(listener);
    expect_only_early();

    // The same reports have brought the host port.
    for options in [
        ServiceOptions::new("late", "app"),
        ServiceOptions::new("blog", "app").publish_tcp(9000, 80),
    ] {
        let result = cluster.call(0, async |node| node.ensure_service(options).await);
        let error = result.unwrap_err();
        assert!(error.to_string().contains("in use by late"), "{error}");
    }
}

#[test(slow, namespaces)]
fn members_get_the_ports_that_their_service_publishes_later() {
    let cluster = Cluster::with_app(1);
    let web = ensure(&cluster, ServiceOptions::new("web", "app"));
    let server = Container::serving("a");
    let member = cluster.attach(1, server.options("app").member_of(&web));
    cluster.set_ready(1, &member, true);

    let answers = |port| ask(&cluster.client, (cluster.nodes[0].addr, port).into()).is_ok();
    for port in [8080, 8081] {
        let changed = ensure(
            &cluster,
            ServiceOptions::new("web", "app").publish_tcp(port, 80),
        );
        assert_eq!(changed.id, web.id);
        wait_until("the port is open", TIMEOUT, || answers(port));

        ensure(&cluster, ServiceOptions::new("web", "app"));
        wait_until("the port is closed", TIMEOUT, || !answers(port));
        server.wait_for("web", "a");
    }
}

#[test(slow, namespaces)]
fn drain_waits_for_a_host_whose_daemon_is_away() {
    let mut cluster = Cluster::with_app(2);
    let web = ensure(
        &cluster,
        ServiceOptions::new("web", "app").publish_tcp(8080, 80),
    );
    let server = Container::serving("a");
    let member = cluster.attach(0, server.options("app").member_of(&web));
    cluster.set_ready(0, &member, true);
    wait_until("the other node serves the port", TIMEOUT, || {
        ask(&cluster.client, (cluster.nodes[1].addr, 8080).into()).is_ok()
    });

    // A daemon that has been stopped, or has crashed, leaves a kernel that forwards.
    for stop in [Cluster::stop_daemon, Cluster::crash_daemon] {
        stop(&mut cluster, 1);
        let error = drain(&cluster, &member, GOSSIP_TIMEOUT).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(
            error.to_string().contains(&cluster.nodes[1].name),
            "{error}"
        );
        assert!(
            !error.to_string().contains(&cluster.nodes[2].name),
            "{error}"
        );

        cluster.restart_daemon(1);
        drain(&cluster, &member, TIMEOUT).unwrap();
        assert!(ask(&cluster.client, (cluster.nodes[1].addr, 8080).into()).is_err());
        cluster.set_ready(0, &member, true);
    }

    // A silent host sends nothing.
    cluster.power_off(1);
    drain(&cluster, &member, TIMEOUT).unwrap();
}

#[test(slow, namespaces)]
fn drain_waits_only_for_hosts_in_the_network_and_ends_with_a_later_call() {
    let mut cluster = Cluster::with_app(2);
    let [client, db, other] = ["client", "db", "other"].map(Container::new);
    cluster.ensure_network(NetworkOptions::new("other"));
    let alone = cluster.attach(0, other.options("other"));
    cluster.attach(1, client.options("app"));
    let db = cluster.attach(0, db.options("app"));

    cluster.stop_daemon(1);
    cluster.stop_daemon(2);
    drain(&cluster, &alone, TIMEOUT).unwrap();

    let error = drain(&cluster, &db, GOSSIP_TIMEOUT).unwrap_err();
    assert!(
        error.to_string().contains(&cluster.nodes[1].name),
        "{error}"
    );
    assert!(
        !error.to_string().contains(&cluster.nodes[2].name),
        "{error}"
    );

    let (drained, _) = cluster.run(0, async move {
        tokio::join!(db.drain(Duration::MAX), db.set_ready(true))
    });
    assert_eq!(drained.unwrap_err().kind(), ErrorKind::FailedPrecondition);
}

#[test(slow, namespaces)]
fn a_program_can_repeat_its_setup_on_every_node() {
    let cluster = Cluster::with_app(1);
    let web = ServiceOptions::new("web", "app").publish_udp(0, 53);
    let created = ensure(&cluster, web.clone());
    cluster.create_network(json!({"Name": "closed", "Driver": "overlay"}));

    cluster.call(1, async move |node| {
        node.ensure_network(NetworkOptions::new("app"))
            .await
            .unwrap();
        assert_eq!(node.ensure_service(web.clone()).await.unwrap(), created);

        let errors = [
            (
                node.ensure_network(NetworkOptions::new("new"))
                    .await
                    .unwrap_err(),
                "only a manager",
            ),
            (
                node.ensure_service(web.publish_tcp(80, 80))
                    .await
                    .unwrap_err(),
                "only a manager",
            ),
            (
                node.ensure_network(NetworkOptions::new("app").encrypted())
                    .await
                    .unwrap_err(),
                "not encrypted",
            ),
            (
                node.ensure_network(NetworkOptions::new("closed"))
                    .await
                    .unwrap_err(),
                "does not accept attachments",
            ),
        ];
        for (error, cause) in errors {
            assert!(error.to_string().contains(cause), "{error}");
        }
    });
}

#[test(namespaces)]
fn events_tell_about_nodes_members_and_attachments() {
    let mut cluster = Cluster::with_app(1);
    let web = ensure(
        &cluster,
        ServiceOptions::new("web", "app").publish_tcp(8080, 80),
    );
    let mut events = Some(cluster.node(0).events());
    let mut expect = |cluster: &Cluster, expected: BTreeSet<String>| {
        let mut subscription = events.take().unwrap();
        events = Some(cluster.run(0, async move {
            let mut seen = BTreeSet::new();
            while seen != expected {
                let event = timeout(TIMEOUT * 3, subscription.next()).await;
                let event = event.unwrap_or_else(|_| panic!("only {seen:?} of {expected:?}"));
                seen.extend(describe(event.unwrap()));
            }
            subscription
        }));
    };
    expect(&cluster, set(["up master", "up node01"]));

    let server = Container::serving("a");
    let member = cluster.attach(1, server.options("app").member_of(&web));
    cluster.set_ready(1, &member, true);
    let local = Container::new("local");
    cluster.attach(0, local.options("app"));
    expect(&cluster, set(["a joined web", "attached local"]));

    drop(local);
    cluster.power_off(1);
    expect(
        &cluster,
        set(["a left web", "detached local", "down node01"]),
    );
}

#[test(slow, namespaces)]
fn events_describe_a_task_as_the_managers_do() {
    let cluster = Cluster::with_app(0);
    let service = cluster.create_service(crate::specs::internal_service("api", "app", 1));
    cluster.wait_for_tasks(0, service, 1);

    cluster.call(0, async |node| {
        let mut events = node.events();
        loop {
            let event = timeout(TIMEOUT * 3, events.next()).await.unwrap().unwrap();
            if let Event::WorkloadAdded(task) | Event::WorkloadChanged(task) = event
                && task.is_ready
            {
                assert_eq!(node.cluster().workloads().await.unwrap(), [task]);
                break;
            }
        }
    });
}

fn describe(event: Event) -> Option<String> {
    Some(match event {
        Event::PeerUp(peer) => format!("up {}", peer.hostname),
        Event::PeerDown(peer) => format!("down {}", peer.hostname),
        Event::MemberReady(member) => format!("{} joined {}", member.name, member.service),
        Event::MemberLeft(member) => format!("{} left {}", member.name, member.service),
        Event::Attached(status) => format!("attached {}", status.owner),
        Event::Detached(status) => format!("detached {}", status.owner),
        _ => return None,
    })
}

pub(super) fn ensure(cluster: &Cluster, options: ServiceOptions) -> Service {
    cluster
        .call(0, async |node| node.ensure_service(options).await)
        .unwrap()
}

/// The servers that answer at the VIP and at the published port of every node, or `failed`. It
/// contains `uneven` if they differ between these ways.
pub(super) fn servers_of(cluster: &Cluster, client: &Container) -> BTreeSet<String> {
    let mut ways = vec![[(); 4].map(|()| client.ask("web"))];
    for node in &cluster.nodes {
        ways.push([(); 4].map(|()| {
            let answer = ask(&cluster.client, (node.addr, 8080).into()).ok()?;
            answer.strip_suffix(CLIENT).map(str::to_owned)
        }));
    }

    let mut all = BTreeSet::new();
    for answers in ways {
        let names = answers
            .iter()
            .map(|answer| answer.as_deref().unwrap_or("failed"));
        let names: BTreeSet<String> = names
            .map(|name| name.split(' ').next().unwrap().to_owned())
            .collect();
        if !all.is_empty() && all != names {
            all.insert("uneven".to_owned());
        }
        all.extend(names);
    }
    all
}

fn drain(cluster: &Cluster, member: &Attachment, timeout: Duration) -> Result<(), Error> {
    let member = member.clone();
    cluster.run(0, async move { member.drain(timeout).await })
}

/// Longer than the gossip needs to declare a daemon dead, and shorter than the leader's timeout.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(5);
