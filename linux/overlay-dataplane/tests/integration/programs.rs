//! Servers and clients in network namespaces.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket},
    process::Command,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use overlay_dataplane::NetNs;
use overlay_linux::link::{Desired, Link, LinkName, Netlink, NetnsLink, Ownership};
use test_harness::scaled;

/// Serves port 80 of `addr` with TCP and UDP. Each line and datagram is answered with the server's
/// name and the client's address.
pub(crate) fn serve_at(netns: &NetNs, addr: &str, name: &'static str) {
    serve_port(netns, (ip(addr), 80).into(), name);
}

/// The same at any port.
pub(crate) fn serve_port(netns: &NetNs, addr: SocketAddr, name: &'static str) {
    let listener = netns.run(|| TcpListener::bind(addr)).unwrap().unwrap();
    thread::spawn(move || {
        while let Ok((stream, client)) = listener.accept() {
            thread::spawn(move || {
                for _ in BufReader::new(&stream).lines().map_while(Result::ok) {
                    let _ = (&stream).write_all(answer(name, client).as_bytes());
                }
            });
        }
    });

    let socket = netns.run(|| UdpSocket::bind(addr)).unwrap().unwrap();
    thread::spawn(move || {
        while let Ok((_, client)) = socket.recv_from(&mut [0; 64]) {
            let _ = socket.send_to(answer(name, client).as_bytes(), client);
        }
    });
}

/// Serves all addresses.
pub(crate) fn serve(netns: &NetNs, name: &'static str) {
    serve_at(netns, "::", name);
}

fn answer(name: &str, client: SocketAddr) -> String {
    format!("{name} {}\n", client.ip().to_canonical())
}

/// The timeout for an answer that must come.
pub(crate) fn answer_timeout() -> Duration {
    scaled(Duration::from_secs(5))
}

pub(crate) fn connect(from: &NetNs, to: IpAddr, port: u16) -> io::Result<TcpStream> {
    connect_within(answer_timeout(), from, (to, port).into())
}

pub(crate) fn connect_within(
    timeout: Duration,
    from: &NetNs,
    to: SocketAddr,
) -> io::Result<TcpStream> {
    let stream = from.run(|| TcpStream::connect_timeout(&to, timeout))??;
    stream.set_read_timeout(Some(timeout))?;
    Ok(stream)
}

pub(crate) fn ask_again(mut stream: &TcpStream) -> Option<String> {
    stream.write_all(b"\n").ok()?;
    BufReader::new(stream).lines().next()?.ok()
}

/// The answer over a new TCP connection. It gives up soon, so use [`expect`] if one must come.
pub(crate) fn ask(from: &NetNs, to: IpAddr, port: u16) -> Option<String> {
    ask_again(&connect_within(ATTEMPT_TIMEOUT, from, (to, port).into()).ok()?)
}

pub(crate) fn udp_socket(from: &NetNs, to: IpAddr, port: u16) -> UdpSocket {
    let socket = unconnected_udp_socket(from, to);
    socket.connect((to, port)).unwrap();
    socket
}

/// A socket of the IP version of `to`, which needs no route yet.
pub(crate) fn unconnected_udp_socket(from: &NetNs, to: IpAddr) -> UdpSocket {
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = from.run(|| UdpSocket::bind(any)).unwrap().unwrap();
    socket.set_read_timeout(Some(ATTEMPT_TIMEOUT)).unwrap();
    socket
}

pub(crate) fn ask_udp(socket: &UdpSocket) -> Option<String> {
    socket.send(b"?").ok()?;

    let mut buffer = [0; 128];
    let len = socket.recv(&mut buffer).ok()?;
    Some(String::from_utf8_lossy(&buffer[..len]).trim().to_owned())
}

/// Asks until the answer is the expected one. A new link may drop packets for a second.
#[track_caller]
pub(crate) fn expect(expected: &str, mut ask: impl FnMut() -> Option<String>) {
    let start = Instant::now();
    let mut attempts = 0;
    let mut last = None;
    while attempts < MIN_ATTEMPTS || start.elapsed() < MIN_RETRY_TIME {
        attempts += 1;
        last = ask();
        if last.as_deref() == Some(expected) {
            return;
        }
        thread::sleep(Duration::from_millis(100));
    }
    panic!("expected {expected:?}, got {last:?}");
}

/// Serves TCP port 81, and returns whatever a client has sent once it has finished.
pub(crate) fn serve_echo(netns: &NetNs) {
    let listener = netns.run(|| TcpListener::bind("[::]:81")).unwrap().unwrap();
    thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            let mut block = Vec::new();
            stream.read_to_end(&mut block).unwrap();
            stream.write_all(&block).unwrap();
        }
    });
}

/// TCP would get a block across even if every large packet were lost, so this also counts retransmissions.
#[track_caller]
pub(crate) fn echo_block(client: &NetNs, addr: &str, port: u16) {
    let retransmissions = || -> u64 {
        let count = shell(client, "awk '/^Tcp: [0-9]/ { print $13 }' /proc/net/snmp");
        count.trim().parse().unwrap()
    };
    let before = retransmissions();

    let block = Vec::from_iter((0..BLOCK_LEN / 8).flat_map(u64::to_be_bytes));
    let mut stream = connect(client, ip(addr), port).unwrap();
    stream.set_write_timeout(Some(answer_timeout())).unwrap();
    stream.write_all(&block).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();

    let mut echo = Vec::new();
    stream.read_to_end(&mut echo).unwrap();
    assert!(echo == block, "{addr}");
    assert!(retransmissions() - before < BLOCK_LEN / 1400 / 2, "{addr}");
}

/// Creates a namespace that is connected to `netns` by a veth pair, whose ends are called `device`.
pub(crate) fn add_neighbour(netns: &NetNs, device: &str) -> Arc<NetNs> {
    let neighbour = Arc::new(NetNs::create().unwrap());
    let name = LinkName::new(device).unwrap();
    let peer = NetnsLink::new(Arc::clone(&neighbour), name.clone());

    let mut desired = Desired::default();
    desired.links.insert(name, Link::veth(peer));
    let netlink = Netlink::open_in(netns).unwrap();
    let outcome = netlink
        .reconcile(&Ownership::new(device), &desired)
        .unwrap();
    assert!(outcome.is_ok(), "{outcome:?}");

    neighbour
}

/// Runs a script that must succeed, and returns its output.
#[track_caller]
pub(crate) fn shell(netns: &NetNs, script: &str) -> String {
    let output = netns.run(|| Command::new("sh").args(["-ec", script]).output());
    let output = output.unwrap().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Gives the test and its programs another `/etc/resolv.conf`, which changes along with the returned file.
pub(crate) fn replace_resolv_conf(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    overlay_linux::mount::bind(file.path(), "/etc/resolv.conf".as_ref()).unwrap();
    file
}

pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

pub(crate) const BLOCK_LEN: u64 = 400_000;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
const MIN_ATTEMPTS: u32 = 20;
/// Covers two periodic checks of a data plane. It is not scaled, because after 15 s the kernel may
/// replace a stale neighbour entry by itself, which would hide a fault.
const MIN_RETRY_TIME: Duration = Duration::from_secs(12);
