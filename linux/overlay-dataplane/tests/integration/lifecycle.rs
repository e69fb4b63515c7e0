//! A data plane shares its namespace with other data planes, and its process with other code.

use std::{
    error::Error,
    fs, io,
    iter::successors,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener},
    },
    sync::Arc,
    time::Duration,
};

use nix::{
    errno::Errno,
    sys::resource::{Resource, getrlimit, setrlimit},
    unistd::{Uid, seteuid},
};
use overlay_dataplane::{
    Config, DataPlane, DataPlaneFailure, FailedObject, Interface, NetNs, Service, StartError,
    State, UpdateError, Workload, dns, remove_all,
};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind, block_on},
    dns::query,
    programs::{ask, expect, ip, serve, udp_socket},
};

#[test(namespaces)]
fn a_second_data_plane_and_remove_all_fail_while_the_first_runs() {
    let mut cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(0, 12, &[1], None), "peer");

    let dir = tempfile::tempdir().unwrap();
    let host = cluster.hosts[0].clone();
    let start = || host.run(|| DataPlane::start(Config::new("other", host.addr(), dir.path())));
    let error = start().unwrap().unwrap_err();
    assert!(
        matches!(error, StartError::AlreadyRunning { .. }),
        "{error}"
    );

    let failures = host.run(|| remove_all(dir.path())).unwrap();
    assert!(failures[0].reason.contains("still running"), "{failures:?}");
    expect("peer 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));

    // Dropping does not wait for the data plane's thread, so the next start does.
    cluster.planes.clear();
    start().unwrap().unwrap();
}

#[test(namespaces)]
fn an_error_names_its_cause_exactly_once() {
    let cause = || io::Error::from(Errno::ENOTDIR);
    let config = Config::new("host", ip("127.0.0.1"), "/dev/null/state");
    let host = NetNs::create().unwrap();
    let unusable_directory = host.run(|| DataPlane::start(config)).unwrap().unwrap_err();

    let failure = DataPlaneFailure::new(FailedObject::Host, cause());
    assert_eq!(failure.io_error_kind, Some(io::ErrorKind::NotADirectory));

    let errors: [&dyn Error; 4] = [
        &unusable_directory,
        &StartError::from(cause()),
        &UpdateError::Namespace { error: cause() },
        &failure,
    ];
    for error in errors {
        // Programs print either the message alone, or the messages of all sources as `anyhow` does.
        let chain = successors(Some(error), |&error| error.source());
        let report: Vec<String> = chain.map(ToString::to_string).collect();
        assert!(error.to_string().contains("Not a directory"), "{error}");
        assert_eq!(
            report.concat().matches("Not a directory").count(),
            1,
            "{report:?}"
        );
    }
}

#[test(root)]
fn another_user_cannot_keep_a_data_plane_from_starting() {
    let host = NetNs::create().unwrap();
    let addr = SocketAddr::from_abstract_name("overlay-dataplane").unwrap();
    let squatter = host.run(|| {
        seteuid(Uid::from_raw(65_534)).unwrap();
        let listener = UnixListener::bind_addr(&addr);
        seteuid(Uid::from_raw(0)).unwrap();
        listener
    });
    let _squatter = squatter.unwrap().unwrap();

    let dir = tempfile::tempdir().unwrap();
    let config = Config::new("host", ip("127.0.0.1"), dir.path());
    host.run(|| DataPlane::start(config)).unwrap().unwrap();
}

#[test(namespaces)]
fn a_dropped_data_plane_leaves_no_threads_or_descriptors_also_in_a_local_set() {
    let mut cluster = Cluster::new(1);
    cluster.add_network(1, |network| Kind::Encrypted.configure(network));
    cluster.add_workload(0, 11, &[1], None);
    let description = cluster.planes[0].read(State::description);
    block_on(cluster.planes[0].stop());

    // The stopped one stays as the baseline, and holds the workload's namespace.
    let usage = || (count("task"), count("fd"));
    let before = usage();
    for _ in 0..5 {
        let plane = cluster.start_plane_with(0, |config| config.socket_hold_time = Some(TIMEOUT));
        let description = description.clone();
        let local = tokio::task::LocalSet::new();
        let cycle = local.spawn_local(async move {
            plane.replace(description).unwrap();
            plane.sync().await.check()
        });
        assert_eq!(block_on(local.run_until(cycle)).unwrap(), Ok(()));
    }

    wait_until("everything is freed", TIMEOUT, || {
        let now = usage();
        now.0 <= before.0 && now.1 <= before.1
    });
    cluster.planes.clear();
    let failures = cluster.hosts[0].run(|| remove_all(&cluster.state_dir(0)));
    assert_eq!(failures.unwrap(), []);
}

#[test(namespaces)]
fn a_workload_takes_four_descriptors_even_after_forwarding_a_dns_query() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let upstream = cluster
        .client
        .run(|| std::net::UdpSocket::bind("0.0.0.0:53"));
    let upstream = upstream.unwrap().unwrap();
    upstream.set_read_timeout(Some(TIMEOUT)).unwrap();

    let add = |number| {
        let netns = cluster.add_workload(0, number, &[1], None);
        let socket = udp_socket(&netns, dns::SERVER_ADDR.into(), 53);
        socket.send(&query(1, &["example", "org"])).unwrap();
        upstream.recv(&mut [0; 512]).unwrap();
    };

    // Each query also has a socket to the upstream server, until it times out.
    (10..15).for_each(add);
    let before = count("fd");
    (15..45).for_each(add);
    wait_until("there are four each", TIMEOUT, || {
        count("fd") <= before + 4 * 30
    });
}

#[test(slow, namespaces)]
fn two_hundred_encrypted_workloads_fit_the_usual_limit_and_the_error_names_it() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 1024, hard).unwrap();
    let cluster = Cluster::new(1);
    cluster.add_network(1, |network| Kind::Encrypted.configure(network));
    let attach = |number: u8| {
        let interface = Interface::new("1", [10, 0, 1, number].into());
        let netns = Arc::new(NetNs::create().unwrap());
        let workload = Workload::new(Arc::clone(&netns), [interface]);
        let attached =
            cluster.planes[0].update(|state| state.set_workload(number.to_string(), workload));
        attached.map(|()| netns)
    };

    let mut namespaces = Vec::new();
    for number in 1..=199 {
        namespaces.push(attach(number).unwrap());
        if number % 20 == 0 {
            assert_eq!(cluster.sync(0).check(), Ok(()));
        }
    }

    // A new VIP also reaches the namespaces whose nf_tables socket had to be closed.
    let web = Service::new("web").with_vip("1", ip("10.0.1.250"));
    cluster.update_all(|state| state.set_service("web", web.clone()));
    serve(&cluster.add_workload(0, 200, &[1], Some("web")), "web");
    for (netns, number) in namespaces.iter().zip(1..).step_by(10) {
        expect(&format!("web 10.0.1.{number}"), || {
            ask(netns, ip("10.0.1.250"), 80)
        });
    }

    let mut others: Vec<_> = std::iter::from_fn(|| fs::File::open("/dev/null").ok()).collect();
    others.truncate(others.len() - 16);
    let error = attach(201).unwrap_err();
    assert!(matches!(error, UpdateError::OpenFileLimit(_)), "{error}");
    assert!(error.to_string().contains("1024 open files"), "{error}");
}

fn count(entries: &str) -> usize {
    fs::read_dir(format!("/proc/self/{entries}"))
        .unwrap()
        .count()
}

const TIMEOUT: Duration = Duration::from_secs(30);
