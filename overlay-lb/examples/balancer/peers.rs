//! Socket plumbing, and the toy servers and clients for the example.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;

/// Listens on a free port and calls the handlers for each connection and datagram.
pub(crate) fn serve(
    on_connection: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static,
    on_datagram: impl Fn(&UdpSocket, SocketAddr, &[u8]) -> io::Result<()> + Send + 'static,
) -> io::Result<SocketAddr> {
    let (listener, socket) = bind()?;
    let address = listener.local_addr()?;

    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let on_connection = on_connection.clone();
            thread::spawn(move || on_connection(client));
        }
    });
    thread::spawn(move || {
        let mut buffer = [0; 1500];
        while let Ok((len, client)) = socket.recv_from(&mut buffer) {
            let _ = on_datagram(&socket, client, buffer.split_at(len).0);
        }
    });

    Ok(address)
}

/// Looks for a port that is free for both TCP and UDP.
fn bind() -> io::Result<(TcpListener, UdpSocket)> {
    loop {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        match UdpSocket::bind(listener.local_addr()?) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            socket => return Ok((listener, socket?)),
        }
    }
}

/// Starts a server that answers each byte with its number.
pub(crate) fn start_server(number: u8) -> io::Result<SocketAddr> {
    serve(
        move |mut client| loop {
            client.read_exact(&mut [0])?;
            client.write_all(&[number])?;
        },
        move |socket, client, _| {
            socket.send_to(&[number], client)?;
            Ok(())
        },
    )
}

/// Asks which server is at the other end of a connection.
pub(crate) fn ask(connection: &mut TcpStream) -> io::Result<u8> {
    connection.write_all(&[0])?;

    let mut answer = [0];
    connection.read_exact(&mut answer)?;
    Ok(answer[0])
}

/// Sends one datagram and returns the number of the server that replied.
pub(crate) fn ask_once(server: SocketAddr) -> io::Result<u8> {
    let client = UdpSocket::bind("127.0.0.1:0")?;
    client.send_to(&[0], server)?;

    let mut answer = [0];
    client.recv(&mut answer)?;
    Ok(answer[0])
}
