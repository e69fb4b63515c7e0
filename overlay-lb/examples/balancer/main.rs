//! A TCP and UDP load balancer on loopback that replaces its servers without disturbing any client.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an example does I/O"
)]
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "an example")]

mod peers;

use std::net::{Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::{error::Error, io, thread, time::Duration, time::Instant};

use overlay_lb::{Backend, Balancer, Config, Flow, Policy, Verdict};

/// Each backend is identified by its address.
static BALANCER: LazyLock<Mutex<Balancer<&str, SocketAddr>>> =
    LazyLock::new(|| Balancer::new(Config::default(), 42).into());
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    balancer().set_service("echo", &[], Policy::Maglev)?;
    let frontend = peers::serve(forward_connection, forward_datagram)?;

    let mut server = peers::start_server(1)?;
    balancer().set_backend("echo", server, Backend::new(server))?;
    let mut connection = TcpStream::connect(frontend)?;
    let number = peers::ask(&mut connection)?;
    println!("server {number} has the first connection");

    for number in 2..=4 {
        // Drain the old server, so that it keeps its connections but receives no new ones.
        let next = peers::start_server(number)?;
        balancer().set_backend("echo", next, Backend::new(next))?;
        balancer().set_backend("echo", server, Backend::new(server).draining())?;
        server = next;

        assert_eq!(peers::ask(&mut connection)?, 1, "existing connections stay");
        assert_eq!(peers::ask(&mut TcpStream::connect(frontend)?)?, number);
        assert_eq!(peers::ask_once(frontend)?, number);
        println!("server {number} has the new flows; server 1 still has the first connection");
    }
    Ok(())
}

fn forward_connection(client: TcpStream) -> io::Result<()> {
    let flow = Flow::tcp(client.peer_addr()?, client.local_addr()?);
    let Verdict::Forward(backend) = balancer().open(START.elapsed(), "echo", flow) else {
        return Ok(());
    };

    // A connection counts until it is closed, so an error must not skip that call.
    let result = relay(client, backend);
    balancer().close(START.elapsed(), flow, Duration::ZERO);
    result
}

/// Copies data until both directions have ended, with one thread for each.
fn relay(client: TcpStream, backend: SocketAddr) -> io::Result<()> {
    let server = TcpStream::connect(backend)?;
    thread::scope(|scope| {
        scope.spawn(|| copy(&client, &server));
        copy(&server, &client)
    })
}

fn copy(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    // Pass the end of the stream on, even if it was a reset.
    let _ = io::copy(&mut from, &mut to);
    to.shutdown(Shutdown::Write)
}

/// Forwards a datagram, assuming one response per request as in DNS.
fn forward_datagram(socket: &UdpSocket, client: SocketAddr, request: &[u8]) -> io::Result<()> {
    let flow = Flow::udp(client, socket.local_addr()?);
    let Verdict::Forward(backend) = balancer().pick(START.elapsed(), "echo", flow) else {
        return Ok(());
    };

    let server = UdpSocket::bind("127.0.0.1:0")?;
    server.set_read_timeout(Some(Duration::from_secs(30)))?;
    server.send_to(request, backend)?;

    let mut answer = vec![0; 1500];
    let len = server.recv(&mut answer)?;
    answer.truncate(len);
    socket.send_to(&answer, client)?;
    Ok(())
}

fn balancer() -> MutexGuard<'static, Balancer<&'static str, SocketAddr>> {
    BALANCER.lock().unwrap()
}
