//! Hosts on real links.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use overlay_lab::{Host, HttpClient, Lab, LabError, LinkQuality};
use test_harness::wait_until;

fn main() -> ExitCode {
    if std::env::args().any(|arg| arg == "--to-be-killed") {
        run_programs_until_killed(&mut Lab::new().unwrap());
        return ExitCode::FAILURE;
    }
    test_harness::main()
}

#[test(namespaces)]
fn hosts_are_added_and_removed_by_name() {
    let (mut lab, server, client) = two_hosts();
    assert!(matches!(
        lab.add_host("host1", &[]),
        Err(LabError::Exists { .. })
    ));
    assert!(matches!(
        lab.disconnect("host3"),
        Err(LabError::NoHost { .. })
    ));

    lab.remove_host("host1").unwrap();
    assert!(are_separated(&server, &client));
}

#[test(namespaces)]
fn hosts_reach_each_other() {
    let (_lab, server, client) = two_hosts();
    assert_eq!(
        (server.addr(), server.name()),
        (Ipv4Addr::new(192, 0, 2, 1).into(), "host1")
    );
    connect(&server, &client);
    connect(&client, &server);
}

#[test(root, programs("nft"))]
fn a_datagram_that_is_corrupted_in_the_switch_fails_its_checksum() {
    let (lab, server, client) = two_hosts();
    let mut nft = Command::new("nft");
    nft.arg(
        "add table bridge wire
         add chain bridge wire noise { type filter hook forward priority 0; }
         add rule bridge wire noise udp dport 53 @th,64,8 1 @th,64,8 set 0",
    );
    assert!(
        lab.switch()
            .run(|| nft.status())
            .unwrap()
            .unwrap()
            .success()
    );

    let [receiver, sender] =
        [&server, &client].map(|host| host.run(|| UdpSocket::bind("0.0.0.0:53")).unwrap().unwrap());
    for byte in [1, 2] {
        sender.send_to(&[byte], (server.addr(), 53)).unwrap();
    }

    let mut first = [0];
    receiver.recv(&mut first).unwrap();
    assert_eq!(first, [2]);
}

#[test(namespaces, programs("ip"))]
fn a_host_that_is_added_again_keeps_its_mac_address() {
    let mac_of = |host: &Host| {
        let mut ip = Command::new("ip");
        ip.args(["-brief", "link", "show", "eth1"]);
        let output = host.run(|| ip.output()).unwrap().unwrap();
        let line = String::from_utf8(output.stdout).unwrap();
        line.split_whitespace().nth(2).unwrap().to_owned()
    };
    let (mut lab, server, client) = two_hosts();
    let before = mac_of(&server);

    lab.remove_host("host1").unwrap();
    let rebooted = lab.add_host("host1", server.addresses()).unwrap();

    assert_eq!(mac_of(&rebooted), before);
    assert_ne!(mac_of(&client), before);
}

#[test(namespaces)]
fn disconnected_hosts_are_silent_until_they_are_connected_again() {
    let (mut lab, server, client) = two_hosts();
    lab.disconnect("host1").unwrap();
    assert!(are_separated(&server, &client));
    lab.reconnect("host1").unwrap();
    connect(&server, &client);
}

#[test(namespaces)]
fn delay_counts_in_both_directions_and_large_streams_arrive() {
    let (mut lab, server, client) = two_hosts();
    let one_way = Duration::from_millis(30);
    lab.set_quality("host2", LinkQuality::new(one_way, 0.0))
        .unwrap();
    let start = Instant::now();
    let (mut from, to) = connect(&server, &client);
    assert!(
        start.elapsed() >= 2 * one_way,
        "a handshake needs one round trip: {:?}",
        start.elapsed()
    );
    let sent: Vec<u8> = (0..1_000_000_u32)
        .map(|number| number.to_le_bytes()[0])
        .collect();
    let copy = sent.clone();
    let sender = thread::spawn(move || (&to).write_all(&copy).unwrap());
    let mut received = vec![0; sent.len()];
    from.read_exact(&mut received).unwrap();
    sender.join().unwrap();
    assert!(received == sent);
    lab.set_quality("host2", LinkQuality::PERFECT).unwrap();
    connect(&server, &client);
}

#[test(namespaces)]
fn lost_frames_are_lost() {
    let (mut lab, server, client) = two_hosts();
    lab.set_quality("host2", LinkQuality::new(Duration::ZERO, 1.0))
        .unwrap();
    assert!(are_separated(&server, &client));
    lab.set_quality("host2", LinkQuality::new(Duration::ZERO, 0.0))
        .unwrap();
    connect(&server, &client);
    lab.set_quality("host2", LinkQuality::PERFECT).unwrap();
}

#[test(namespaces)]
fn requests_continue_at_their_rate_while_the_server_is_silent() {
    let (mut lab, server, client) = two_hosts();
    let address = SocketAddr::new(server.addr(), 8080);
    let listener = server.run(|| TcpListener::bind(address)).unwrap().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 1024]);
            let _ = write!(
                stream,
                "HTTP/1.0 200 OK\r\n\r\n{}",
                stream.peer_addr().unwrap().ip()
            );
        }
    });
    let patient = HttpClient::new("/", Duration::from_secs(20));
    assert_eq!(
        client.run(|| patient.get(address)).unwrap().body.unwrap(),
        "192.0.2.2"
    );

    // This server answers nothing, and no request times out, so all are pending together.
    let silent = SocketAddr::new(server.addr(), 8081);
    let listener = server.run(|| TcpListener::bind(silent)).unwrap().unwrap();
    listener.set_nonblocking(true).unwrap();
    let http = HttpClient::new("/", Duration::from_secs(3600));
    let load = client
        .run(|| http.start(vec![silent], Duration::from_millis(20)))
        .unwrap()
        .unwrap();
    let mut pending = Vec::new();
    wait_until(
        "three requests are pending",
        Duration::from_secs(10),
        || {
            pending.extend(listener.accept().ok());
            pending.len() >= 3
        },
    );
    drop((listener, pending));
    assert!(load.finish().len() >= 3);

    lab.disconnect("host1").unwrap();
    let http = HttpClient::new("/", Duration::from_secs(1));
    let load = client
        .run(|| http.start(vec![address], Duration::from_millis(20)))
        .unwrap()
        .unwrap();
    let outcomes = load.finish();
    assert!(
        !outcomes.is_empty() && outcomes.iter().all(|outcome| outcome.body.is_err()),
        "{outcomes:?}"
    );
    lab.reconnect("host1").unwrap();
}

#[test(namespaces)]
fn an_isolated_program_is_process_1_and_ends_with_its_children() {
    let (_lab, host, _) = two_hosts();
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        "sleep 600 & echo $$ $(cat /proc/1/comm) $(uname -n) $(grep -c eth1 /proc/net/dev)",
    ]);
    shell.stdout(Stdio::piped());
    let mut process = host.spawn_isolated(shell).unwrap();
    // The output ends only when `sleep` has ended.
    assert_eq!(
        io::read_to_string(process.stdout.take().unwrap()).unwrap(),
        "1 sh host1 1\n"
    );
}

#[test(namespaces)]
fn programs_end_when_the_process_of_the_lab_is_killed() {
    let mut test = Command::new("/proc/self/exe")
        .arg("--to-be-killed")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(test.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "started");
    test.kill().unwrap();
    test.wait().unwrap();
    // The programs have the same output, and would write to it after ten seconds.
    assert_eq!(lines.next().transpose().unwrap(), None);
}

fn run_programs_until_killed(lab: &mut Lab) {
    let host = lab.add_host("host", &[]).unwrap();
    let [mut program, mut with_child] = [Command::new("sh"), Command::new("sh")];
    program.args([
        "-c",
        "for i in $(seq 100); do sleep 0.1; done; echo survived",
    ]);
    with_child.args(["-c", "(sleep 10; echo survived) & wait"]);
    let _processes = [
        host.spawn(program).unwrap(),
        host.spawn_isolated(with_child).unwrap(),
    ];
    println!("started");
    thread::sleep(Duration::from_secs(60));
}

#[test(namespaces)]
fn processes_end_with_their_host() {
    let mut lab = Lab::new().unwrap();
    let host = lab.add_host("host4", &[]).unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", "read -r line; cat /proc/net/dev"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut process = host.spawn(command).unwrap();
    process.stdin.take().unwrap().write_all(b"\n").unwrap();
    let mut output = String::new();
    process
        .stdout
        .take()
        .unwrap()
        .read_to_string(&mut output)
        .unwrap();
    assert!(output.contains("eth1"), "{output}");

    let mut command = Command::new("cat"); // ends only when its input ends
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut process = host.spawn(command).unwrap();
    let _stdin = process.stdin.take();
    assert!(process.try_wait().unwrap().is_none());
    lab.remove_host("host4").unwrap();
    drop(host);
    assert!(!process.wait().unwrap().success());
}

/// A lab, a server and a client.
fn two_hosts() -> (Lab, Host, Host) {
    let mut lab = Lab::new().unwrap();
    let [server, client] = [1, 2].map(|number| {
        let addr = format!("192.0.2.{number}/24").parse().unwrap();
        lab.add_host(&format!("host{number}"), &[addr]).unwrap()
    });

    // A new veth pair may drop frames until the kernel has noticed its carrier.
    connect(&server, &client);
    (lab, server, client)
}

/// Opens a connection: the server's end and the client's.
fn connect(server: &Host, client: &Host) -> (TcpStream, TcpStream) {
    connect_within(Duration::from_secs(20), server, client).unwrap()
}

fn are_separated(server: &Host, client: &Host) -> bool {
    connect_within(Duration::from_secs(1), server, client).is_err()
}

fn connect_within(
    limit: Duration,
    server: &Host,
    client: &Host,
) -> io::Result<(TcpStream, TcpStream)> {
    let to = SocketAddr::new(server.addr(), 80);
    let listener = server.run(|| TcpListener::bind(to))??;
    let stream = client.run(|| TcpStream::connect_timeout(&to, limit))??;
    Ok((listener.accept()?.0, stream))
}
