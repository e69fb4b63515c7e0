//! Three hosts, an encrypted network, and a service that runs on two of the hosts. Any user can run
//! it: `cargo run -p overlay-dataplane --example three_hosts`
#![allow(clippy::disallowed_types, clippy::indexing_slicing)]
#![allow(clippy::print_stdout)]

use std::io::{Write, read_to_string};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::{error::Error, sync::Arc, thread};

use overlay_dataplane::{
    Algorithm, Config, DataPlane, Endpoint, Host, Interface, Keyring, NetNs, Network, Protocol,
    Service, State, Vni, Workload, dns,
};
use overlay_lab::Lab;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let mut lab = Lab::new()?;
    let dir = tempfile::tempdir()?;
    let key: [u8; 16] = rand::random();

    // On real machines, each would run one round of this loop, without `Lab` and `host.run`.
    let mut planes = Vec::new();
    let mut workloads = Vec::new();
    for number in 1..=3 {
        let name = format!("host-{number}");
        let host = lab.add_host(&name, &[format!("192.0.2.{number}/24").parse()?])?;
        let config = Config::new(name.as_str(), host.addr(), dir.path().join(&name));
        let plane = host.run(|| DataPlane::start(config))??;
        plane.update(|state| describe_cluster(state, &key))?;

        if number != 3 {
            let netns = Arc::new(NetNs::create()?);
            let mut workload = Workload::new(Arc::clone(&netns), interfaces(number));
            workload.service = Some("web".into());
            plane.update(|state| state.set_workload(format!("web-{number}"), workload))?;

            let listener = netns.run(|| TcpListener::bind("0.0.0.0:80"))??;
            thread::spawn(move || serve(&listener, number));
            workloads.push(netns);
        }

        plane.sync().await.check()?;
        planes.push(plane);
    }

    // A workload finds the service by name, and reaches both members through its virtual IP.
    let web_1 = &workloads[0];
    let vip = web_1.run(resolve_web)??;
    println!("web is {vip}");
    for _ in 0..2 {
        println!("{}", web_1.run(|| ask(vip, 80))??);
    }

    // A client uses the published port of the host that has no workload.
    let client = lab.add_host("client", &["192.0.2.99/24".parse()?])?;
    println!("{}", client.run(|| ask([192, 0, 2, 3].into(), 8080))??);
    Ok(())
}

/// All hosts get the same description. Your control plane decides it, and brings it to them.
fn describe_cluster(state: &mut State, key: &[u8]) -> Outcome<()> {
    let ingress = Network::ingress(Vni::new(4096)?, "10.0.0.0/24".parse()?);
    state.set_network("ingress", ingress)?;

    let app = Network::new(Vni::new(4097)?, "10.0.1.0/24".parse()?);
    let keys = Keyring::new(Algorithm::Aes128Gcm, 1, key)?;
    state.set_network("app", app.with_keys(keys))?;

    for number in 1..=3 {
        let mut host = Host::new([192, 0, 2, number].into());
        host.ingress_addr = Some([10, 0, 0, number].into());
        state.set_host(format!("host-{number}"), host);
    }

    let web = Service::new("web")
        .with_vip("app", "10.0.1.100".parse()?)
        .with_port(Protocol::Tcp, 8080, 80);
    state.set_service("web", web);

    for number in 1..=2 {
        for interface in interfaces(number) {
            let endpoint = Endpoint::new(format!("host-{number}"), interface).member_of("web");
            state.set_endpoint(format!("web-{number}"), endpoint)?;
        }
    }
    Ok(())
}

/// The addresses of the workload `web-NUMBER`. It needs one in `ingress` for its published port.
fn interfaces(number: u8) -> [Interface; 2] {
    let app = Interface::new("app", [10, 0, 1, 10 + number].into());
    let ingress = Interface::new("ingress", [10, 0, 0, 10 + number].into());
    [app, ingress]
}

fn serve(listener: &TcpListener, number: u8) {
    while let Ok((mut stream, client)) = listener.accept() {
        let _ = write!(stream, "web-{number} answers {}", client.ip());
    }
}

fn ask(addr: Ipv4Addr, port: u16) -> Outcome<String> {
    Ok(read_to_string(TcpStream::connect((addr, port))?)?)
}

/// Sends a DNS query for `web`. A container would have `dns::resolv_conf` as `/etc/resolv.conf`.
fn resolve_web() -> Outcome<Ipv4Addr> {
    let query = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\0\0\x01\0\x01";
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.send_to(query, (dns::SERVER_ADDR, 53))?;

    let mut answer = [0; 512];
    let len = socket.recv(&mut answer)?;
    let addr: &[u8; 4] = answer[..len].last_chunk().ok_or("no answer")?;
    Ok(Ipv4Addr::from(*addr))
}
