//! A TCP and UDP load balancer on loopback. Its clients do not notice that its servers are
//! replaced.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an example does I/O"
)]
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "an example")]

mod peers;

use std::net::{Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::sync::{LazyLock, Mutex};
use std::{error::Error, io, thread, time::Duration, time::Instant};

use overlay_lb::{Backend, Balancer, Config, Flow, Policy, Verdict};

/// Each backend is identified by its address.
static BALANCER: LazyLock<Mutex<Balancer<&str, SocketAddr>>> =
    LazyLock::new(|| Balancer::new(Config::default(), 42).into());
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    BALANCER
        .lock()
        .unwrap()
        .set_service("echo", &[], Policy::Maglev)?;
    let frontend = peers::serve(forward_connection, forward_datagram)?;

    let mut server = peers::start_server(1)?;
    BALANCER
        .lock()
        .unwrap()
        .set_backend("echo", server, Backend::new(server))?;
    let mut connection = TcpStream::connect(frontend)?;
    println!(
        "server {} has the first connection",
        peers::ask(&mut connection)?
    );
    for number in 2..=4 {
        let next = peers::start_server(number)?;
        BALANCER
            .lock()
            .unwrap()
            .set_backend("echo", next, Backend::new(next))?;
        BALANCER
            .lock()
            .unwrap()
            .set_backend("echo", server, Backend::new(server).draining())?;
        server = next;
        assert_eq!(peers::ask(&mut connection)?, 1, "existing connections stay");
        assert_eq!(peers::ask(&mut TcpStream::connect(frontend)?)?, number);
        assert_eq!(peers::ask_once(frontend)?, number);
        println!(
            "server {number} has new connections and datagrams; server 1 still has the first connection"
        );
    }
    Ok(())
}

fn forward_connection(mut client: TcpStream) -> io::Result<()> {
    let flow = Flow::tcp(client.peer_addr()?, client.local_addr()?);
    let verdict = BALANCER.lock().unwrap().open(START.elapsed(), "echo", flow);
    let Verdict::Forward(backend) = verdict else {
        return Ok(());
    };
    let mut server = TcpStream::connect(backend)?;
    let (mut requests, mut to_server) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || {
        io::copy(&mut requests, &mut to_server).and(to_server.shutdown(Shutdown::Write))
    });
    let copied = io::copy(&mut server, &mut client);
    BALANCER
        .lock()
        .unwrap()
        .close(START.elapsed(), flow, Duration::ZERO);
    copied.and(client.shutdown(Shutdown::Write))
}

/// Each datagram gets one answer, as with DNS.
fn forward_datagram(socket: &UdpSocket, client: SocketAddr, request: &[u8]) -> io::Result<()> {
    let flow = Flow::udp(client, socket.local_addr()?);
    let verdict = BALANCER.lock().unwrap().pick(START.elapsed(), "echo", flow);
    let Verdict::Forward(backend) = verdict else {
        return Ok(());
    };
    let (server, mut answer) = (UdpSocket::bind("127.0.0.1:0")?, [0; 1500]);
    server.set_read_timeout(Some(Duration::from_secs(1)))?;
    server.send_to(request, backend)?;
    let len = server.recv(&mut answer)?;
    socket.send_to(answer.split_at(len).0, client).map(drop)
}
