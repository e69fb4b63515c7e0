//! The code of the embedding guide works.

use std::{
    cell::RefCell,
    fs, io,
    net::{TcpListener, TcpStream},
    path::Path,
    process::Command,
    sync::mpsc,
    time::Duration,
};

use nix::net::if_::if_nametoindex;
use overlay_lab::{Guest, Lab};
use overlay_linux::{mount, netns::NetNs};
use swarm_node::store::{Batch, Change, Store, inbox_prefix, outbox_prefix};
use swarm_node::{
    AccessPolicy, AttachOptions, Attachment, ClusterOptions, Error, ErrorKind, Event, Events, Id,
    LeaveOptions, NetworkOptions, Node, RecoveryOptions, Role, Service, ServiceOptions, Ticket,
    Workload, diagnosis::TraceRequest,
};
use test_harness::{require_tun, scaled, wait_until};
use tokio::runtime::Runtime;

use super::TIMEOUT;

#[test]
fn all_code_of_the_guide_is_tested() {
    let guide = concat!(
        include_str!("../../../../../docs/embedding.md"),
        include_str!("../../../../../docs/embedding-tests.md"),
        include_str!("../../../../../docs/embedding-operations.md")
    );
    let blocks: Vec<&str> = guide.split("```rust\n").skip(1).collect();
    assert!(!blocks.is_empty());
    let source = [
        include_str!("guide.rs"),
        include_str!("testing.rs"),
        include_str!("../../plain/guide.rs"),
    ]
    .concat()
    .replace("pub(super) ", "");

    for block in blocks {
        let (code, _) = block.split_once("```").unwrap();
        assert!(source.contains(code), "{code}");
    }
}

#[test(slow, namespaces, programs("ip"))]
fn a_virtual_machine_reaches_a_container_as_the_guide_says() {
    require_tun();
    let mut lab = Lab::new().unwrap();
    let host = lab.add_host("host", &["192.0.2.1/24".parse().unwrap()]);
    let host = host.unwrap();
    host.netns().enter().unwrap();

    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let tokio = Runtime::new().unwrap();
    let node = tokio.block_on(start(&data_dir, None)).unwrap();
    let web = tokio.block_on(declare(&node)).unwrap();
    let (log, lines) = mpsc::channel();
    tokio.spawn(watch(node.clone(), move |line| {
        // On a busy machine, there can be findings such as a slow disk too.
        if line.starts_with("web-1") {
            let _ = log.send(line);
        }
    }));

    tokio.block_on(place_a_job(&node));

    let container = NetNs::create().unwrap();
    let netns = dir.path().join("netns");
    container.pin(&netns).unwrap();
    fs::create_dir(dir.path().join("etc")).unwrap();
    let attachment = tokio.block_on(connect(&node, &netns, dir.path())).unwrap();
    let server = container.run(|| TcpListener::bind("0.0.0.0:80"));
    tokio.block_on(report_health(&attachment, true)).unwrap();
    assert_eq!(
        lines.recv_timeout(scaled(TIMEOUT)).unwrap(),
        "web-1 serves web"
    );

    let guest = Guest::start(host.netns(), "tap0").unwrap();
    let script = tokio.block_on(connect_vm(&node)).unwrap();
    boot(&guest, &script, &dir.path().join("etc/resolv.conf"));
    wait_until("the guest reaches the VIP by name", TIMEOUT, || {
        let connected = guest.netns().run(|| TcpStream::connect("web:80"));
        let peer = connected.unwrap().and_then(|stream| stream.peer_addr());
        peer.is_ok_and(|peer| web.virtual_ips.contains(&peer.ip()))
    });

    let report = tokio
        .block_on(troubleshoot(&node, "web", "web:81"))
        .unwrap();
    assert!(report.last().unwrap().contains("try web:80"), "{report:?}");

    tokio.block_on(stop(attachment, || drop(server))).unwrap();
    assert_eq!(
        lines.recv_timeout(scaled(TIMEOUT)).unwrap(),
        "web-1 has left"
    );

    let cache = tokio.block_on(connect_cache(&node, &netns)).unwrap();
    assert_eq!([&cache[0].interface, &cache[1].interface], ["eth0", "eth1"]);

    tokio.block_on(node.shutdown());
    let node = tokio.block_on(start(&data_dir, None)).unwrap();
    assert_eq!(node.attachments().len(), 3);
    tokio.block_on(clean_up(&node, |_| false)).unwrap();
    assert_eq!(node.attachments().len(), 0);

    tokio
        .block_on(node.leave(LeaveOptions::default().force()))
        .unwrap();
    NetNs::unpin(&netns).unwrap();
}

#[test(slow, namespaces, programs("ip"))]
fn each_tenant_has_its_own_redis_and_reaches_only_the_internet() {
    require_tun();
    let mut lab = Lab::new().unwrap();
    let addresses = |texts: [&str; 2]| texts.map(|text| text.parse().unwrap());
    let host = lab
        .add_host("host", &addresses(["192.0.2.1/24", "169.254.169.1/24"]))
        .unwrap();
    let cloud = lab
        .add_host("cloud", &addresses(["192.0.2.2/24", "169.254.169.254/24"]))
        .unwrap();
    let _server = cloud.run(|| TcpListener::bind("0.0.0.0:80").unwrap());
    host.netns().enter().unwrap();

    let dir = tempfile::tempdir().unwrap();
    let tokio = Runtime::new().unwrap();
    let node = tokio
        .block_on(start(&dir.path().join("data"), None))
        .unwrap();

    let mut guests = Vec::new();
    for tenant in ["acme", "zenith"] {
        let guest = Guest::start(host.netns(), tenant).unwrap();
        let vm = tokio.block_on(add_tenant(&node, tenant, tenant)).unwrap();
        tokio.block_on(vm.set_ready(true)).unwrap();
        let script = format!(
            "ip link set eth0 address {} up; ip address add {} dev eth0; ip route add default via {}
             echo nameserver {} > /etc/resolv.conf",
            vm.mac, vm.addresses[0], vm.gateways[0], vm.dns_server
        );
        let resolv_conf = dir.path().join(tenant);
        fs::write(&resolv_conf, "").unwrap();
        boot(&guest, &script, &resolv_conf);

        let _redis = guest.netns().run(|| TcpListener::bind("0.0.0.0:6379"));
        let connect = |to: &str| guest.netns().run(|| TcpStream::connect(to)).unwrap();
        wait_until("the VIP answers", TIMEOUT, || connect("redis:6379").is_ok());
        let vip = connect("redis:6379").unwrap().peer_addr().unwrap().ip();
        assert!(vm.addresses[0].contains(&vip) && vm.addresses[0].addr() != vip);

        connect("192.0.2.2:80").unwrap();
        connect("169.254.169.254:80").unwrap_err();
        guests.push(guest);
    }

    tokio
        .block_on(node.leave(LeaveOptions::default().force()))
        .unwrap();
}

#[test(slow, namespaces)]
fn a_job_loses_the_internet_between_its_steps_and_leaves_nothing_behind() {
    let mut lab = Lab::new().unwrap();
    let [host, mirror] = [("host", "192.0.2.1/24"), ("mirror", "192.0.2.2/24")]
        .map(|(name, address)| lab.add_host(name, &[address.parse().unwrap()]).unwrap());
    let _server = mirror.run(|| TcpListener::bind("0.0.0.0:80").unwrap());
    host.netns().enter().unwrap();

    let dir = tempfile::tempdir().unwrap();
    let sandbox = NetNs::create().unwrap();
    let netns = dir.path().join("netns");
    sandbox.pin(&netns).unwrap();

    let steps = RefCell::new(Vec::new());
    let run_step = async |step: &str, attachment: &Attachment| {
        assert!(!attachment.gateway_addresses.is_empty());
        let indexes = [&attachment.host_link, &attachment.host_gateway_link]
            .map(|link| if_nametoindex(link.as_deref().unwrap()).unwrap());

        let connected = sandbox.run(|| TcpStream::connect("192.0.2.2:80")).unwrap();
        assert_eq!(connected.is_ok(), step == "fetch", "{step}");
        steps.borrow_mut().push(indexes);
    };

    Runtime::new().unwrap().block_on(async {
        let node = start(&dir.path().join("data"), None).await.unwrap();
        assert_eq!(run_job(&node, "job", &netns, &run_step).await, Ok(true));

        // This subnet has no address left beside those of the gateway and the node.
        let full = NetworkOptions::new("full").encrypted();
        let full = full.subnet("10.9.0.0/30".parse().unwrap());
        node.ensure_network(full).await.unwrap();
        assert_eq!(run_job(&node, "full", &netns, &run_step).await, Ok(false));

        assert!(node.attachments().is_empty());
        assert!(node.networks().await.unwrap().is_empty());
        node.leave(LeaveOptions::default().force()).await.unwrap();
    });

    let [fetch, build] = steps.take().try_into().unwrap();
    assert_eq!(fetch, build, "the links were created again");
    NetNs::unpin(&netns).unwrap();
}

/// A job passes through the scheduler to a host, which reports back.
async fn place_a_job(node: &Node) {
    let store = node.store();
    let me = node.status().id.unwrap();
    let placed = inbox_prefix(me) + "jobs/web";
    let mut revisions = Vec::new();

    // The second round repeats everything, as a program would after an unknown outcome.
    for (job, status) in [("web", b"running: 1"), ("www", b"running: 2")] {
        assert_eq!(submit(&store, job, "nginx").await, Ok(true));
        assert_eq!(submit(&store, "web", "caddy").await, Ok(false));

        let reported = async {
            let mut reports = store.watch(outbox_prefix(me));
            while !reports.entries().any(|entry| entry.value == status) {
                reports.next().await.unwrap();
            }
        };
        tokio::select! {
            result = schedule(node, || me) => panic!("{result:?}"),
            result = follow(&store, me) => panic!("{result:?}"),
            result = tokio::time::timeout(scaled(TIMEOUT), reported) => result.unwrap(),
        }
        revisions.push(store.get(&placed).await.unwrap().unwrap().revision);
    }
    assert_eq!(revisions[0], revisions[1], "the job was placed twice");
}

/// Runs the script in the guest. From then on, this test has the guest's `/etc/resolv.conf`.
fn boot(guest: &Guest, script: &str, resolv_conf: &Path) {
    mount::bind(resolv_conf, Path::new("/etc/resolv.conf")).unwrap();

    let mut shell = Command::new("sh");
    shell.args(["-ec", script]);
    let status = guest.netns().run(|| shell.status()).unwrap().unwrap();
    assert!(status.success(), "{script}");
}

pub(super) async fn start(data_dir: &Path, ticket: Option<&Ticket>) -> Result<Node, Error> {
    let node = Node::builder(data_dir).start().await?;
    match ticket {
        Some(ticket) => node.join(ticket).await?,
        None => node.init(ClusterOptions::default()).await?,
    }
    Ok(node)
}

pub(super) async fn declare(node: &Node) -> Result<Service, Error> {
    let app = NetworkOptions::new("app").encrypted();
    let app = node.ensure_network(app).await?;

    let web = ServiceOptions::new("web", &app).publish_tcp(8080, 80);
    node.ensure_service(web).await
}

async fn connect(node: &Node, netns: &Path, root: &Path) -> io::Result<Attachment> {
    let options = AttachOptions::namespace("web-1", netns, "app").member_of("web");
    let attachment = node.attach(options).await.map_err(io::Error::other)?;

    fs::write(root.join("etc/resolv.conf"), attachment.resolv_conf())?;
    Ok(attachment)
}

async fn connect_cache(node: &Node, netns: &Path) -> Result<Vec<Attachment>, Error> {
    let internal = NetworkOptions::new("internal").internal();
    let internal = node.ensure_network(internal).await?;
    let cache = ServiceOptions::new("cache", "app").network(&internal);
    let cache = node.ensure_service(cache).await?;

    let mut attachments = Vec::new();
    for network in &cache.networks {
        let options = AttachOptions::namespace("cache-1", netns, network).member_of(&cache);
        attachments.push(node.attach(options).await?);
    }
    Ok(attachments)
}

async fn connect_vm(node: &Node) -> Result<String, Error> {
    let vm = node.attach(AttachOptions::tap("db", "tap0", "app")).await?;

    // The guest runs this script when it boots.
    let mut script = format!("ip link set eth0 address {} mtu {} up\n", vm.mac, vm.mtu);
    for address in &vm.addresses {
        script += &format!("ip address add {address} dev eth0\n");
    }
    for gateway in &vm.gateways {
        script += &format!("ip route add default via {gateway} dev eth0\n");
    }
    script += &format!("echo nameserver {} > /etc/resolv.conf\n", vm.dns_server);
    Ok(script)
}

async fn run_job(
    node: &Node,
    job: &str,
    netns: &Path,
    run_step: impl AsyncFn(&str, &Attachment),
) -> Result<bool, Error> {
    let network = NetworkOptions::new(job).encrypted();
    let network = node.ensure_network(network).await?;

    let allowing = |list: &str| {
        let policy = AccessPolicy::default().allow_to(list.parse().expect("a valid list"));
        let options = AttachOptions::namespace(job, netns, &network);
        options.guarded(true).access(policy)
    };
    let steps = async {
        let sandbox = node.attach(allowing("internet")).await?;
        println!("egress proxies see {:?}", sandbox.gateway_addresses);
        println!("{:?}, {:?}", sandbox.host_link, sandbox.host_gateway_link);
        run_step("fetch", &sandbox).await;

        // Only the policy changes. The interfaces stay, with their counters and qdiscs.
        let sandbox = node.attach(allowing("none")).await?;
        run_step("build", &sandbox).await;
        Ok::<_, Error>(())
    };
    let result = steps.await;

    node.detach(job, &network.name).await?;
    node.remove_network(&network.name).await?;
    match result {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::ResourceExhausted => Ok(false),
        Err(error) => Err(error),
    }
}

async fn add_tenant(node: &Node, tenant: &str, tap: &str) -> Result<Attachment, Error> {
    let network = node.ensure_network(NetworkOptions::new(tenant)).await?;
    let internet = "internet".parse().expect("a valid list");
    let policy = AccessPolicy::default().allow_to(internet);
    let redis = ServiceOptions::new(format!("{tenant}-redis"), &network).access(policy);
    let redis = node.ensure_service(redis).await?;

    let vm = AttachOptions::tap("redis-1", tap, &network).member_of(&redis);
    node.attach(vm.alias("redis")).await
}

async fn report_health(attachment: &Attachment, is_healthy: bool) -> Result<(), Error> {
    attachment.set_ready(is_healthy).await
}

async fn stop(attachment: Attachment, stop_program: impl FnOnce()) -> Result<(), Error> {
    // A node that has not confirmed may still send connections. That must not block the stop.
    if let Err(error) = attachment.drain(Duration::from_secs(10)).await {
        eprintln!("{}: {error:#}", attachment.owner);
    }

    stop_program();
    attachment.detach().await
}

pub(super) async fn clean_up(node: &Node, is_running: impl Fn(&str) -> bool) -> Result<(), Error> {
    for attachment in node.attachments() {
        if !is_running(&attachment.owner) {
            attachment.detach().await?;
        }
    }
    Ok(())
}

async fn submit(store: &Store, name: &str, image: &str) -> Result<bool, Error> {
    let key = format!("jobs/{name}");
    match store.compare_and_swap(&key, None, image).await {
        Ok(_revision) => Ok(true),
        Err(error) if error.kind() == ErrorKind::Conflict => Ok(false), // it already exists
        Err(error) => Err(error),
    }
}

async fn follow(store: &Store, me: Id) -> Result<(), Error> {
    let status = outbox_prefix(me) + "status";
    let mut placements = store.watch(inbox_prefix(me) + "jobs/");
    loop {
        let update = placements.next().await?;
        let count = placements.entries().count(); // start and stop your workloads here
        if !update.is_stale {
            store.put(&status, format!("running: {count}")).await?;
        }
    }
}

async fn schedule(node: &Node, choose_host: impl Fn() -> Id) -> Result<(), Error> {
    let leadership = node.leadership().await?;
    let mut jobs = node.store().watch("jobs/");
    loop {
        let update = tokio::select! {
            () = leadership.lost() => return Ok(()),
            update = jobs.next() => update?,
        };
        for change in update.changes {
            let Change::Put(job) = change else { continue };
            let host = choose_host();
            let placement = format!("placements/{}", job.key);
            let batch = Batch::new()
                .if_leading(&leadership)
                .if_revision(&job.key, Some(job.revision))
                .if_revision(&placement, None)
                .put(&placement, host.as_str())
                .put(inbox_prefix(host) + &job.key, &job.value);
            match node.store().commit(batch).await {
                Err(error) if error.kind() != ErrorKind::Conflict => return Err(error),
                _ => {} // placed, now or earlier, or changed in the meantime
            }
        }
    }
}

async fn troubleshoot(node: &Node, from: &str, to: &str) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    for (reporter, finding) in node.diagnose().await?.findings() {
        let place = reporter.map_or("cluster", |reporter| &reporter.name);
        lines.push(format!("{place}: {finding}"));
    }

    let trace = node.trace(TraceRequest::new(from, to)).await?;
    if let Some(step) = trace.failure() {
        lines.push(format!("{:?}: {}", step.kind, step.observed));
        lines.extend(step.remedy.clone());
    }
    Ok(lines)
}

async fn watch(node: Node, log: impl Fn(String)) {
    let mut events = node.events();
    while let Some(event) = events.next().await {
        match event {
            Event::PeerDown(peer) => log(format!("{} is down", peer.hostname)),
            Event::MemberReady(member) => log(format!("{} serves {}", member.name, member.service)),
            Event::MemberLeft(member) => log(format!("{} has left", member.name)),
            Event::FindingRaised(finding) => log(finding.to_string()),
            _ => {}
        }
    }
}

pub(super) async fn release_all(node: &Node, fenced: Id) -> Result<(), Error> {
    let cluster = node.cluster();
    for workload in cluster.workloads().await? {
        if workload.node == fenced
            && let Some(owner) = &workload.owner
        {
            cluster.release(fenced, owner, &workload.network).await?;
        }
    }
    Ok(())
}

pub(super) async fn feed_proxy(mut events: Events, set_backend: impl Fn(&Workload, bool)) {
    while let Some(event) = events.next().await {
        match event {
            Event::WorkloadAdded(workload) | Event::WorkloadChanged(workload) => {
                set_backend(&workload, workload.is_ready);
            }
            Event::WorkloadRemoved(workload) => set_backend(&workload, false),
            _ => {}
        }
    }
}

pub(super) async fn restore(data_dir: &Path, backup: Vec<u8>) -> Result<Node, Error> {
    let node = Node::builder(data_dir).start().await?;
    let options = RecoveryOptions::default();
    node.cluster().restore(backup, options).await?;
    Ok(node)
}

pub(super) async fn invite(node: &Node) -> Result<Ticket, Error> {
    let lifetime = Duration::from_secs(15 * 60);
    node.cluster().expiring_ticket(Role::Worker, lifetime).await
}

pub(super) async fn expel(node: &Node, peer: Id) -> Result<(), Error> {
    node.cluster().rotate_tickets().await?;
    node.cluster().remove_peer(peer).await
}
