//! The servers and clients of the jobs.

use std::{
    io::{BufRead, BufReader, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RData, RecordType},
};
use overlay_linux::netns::NetNs;

/// Serves port 80 with TCP and UDP. It answers with its name and the client's address.
pub fn serve(netns: &NetNs, name: &'static str) {
    let listener = netns.run(|| TcpListener::bind("0.0.0.0:80"));
    let listener = listener.unwrap().unwrap();
    thread::spawn(move || {
        while let Ok((mut stream, client)) = listener.accept() {
            let _ = stream.write_all(format!("{name} {}\n", client.ip()).as_bytes());
        }
    });

    let socket = netns.run(|| UdpSocket::bind("0.0.0.0:80"));
    let socket = socket.unwrap().unwrap();
    thread::spawn(move || {
        while let Ok((_, client)) = socket.recv_from(&mut [0; 64]) {
            let _ = socket.send_to(format!("{name} {}", client.ip()).as_bytes(), client);
        }
    });
}

pub fn connect(from: &NetNs, to: impl Into<SocketAddr>) -> Option<TcpStream> {
    let to = to.into();
    let stream = from.run(|| TcpStream::connect_timeout(&to, TIMEOUT));
    let stream = stream.ok()?.ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    Some(stream)
}

/// The answer over a new TCP connection.
pub fn ask(from: &NetNs, to: impl Into<SocketAddr>) -> Option<String> {
    BufReader::new(connect(from, to)?).lines().next()?.ok()
}

/// The IPv4 addresses of a name; `None` if the server does not answer.
pub fn resolve(from: &NetNs, server: IpAddr, name: &str) -> Option<Vec<IpAddr>> {
    let mut request = Message::new(7, MessageType::Query, OpCode::Query);
    request.add_query(Query::query(Name::from_ascii(name).ok()?, RecordType::A));

    let socket = from.run(|| UdpSocket::bind("0.0.0.0:0")).ok()?.ok()?;

    // An unknown name is forwarded, and upstream servers have 4 s for their answer.
    socket.set_read_timeout(Some(5 * TIMEOUT)).ok()?;
    socket.send_to(&request.to_vec().ok()?, (server, 53)).ok()?;
    let mut buffer = [0; 512];
    let len = socket.recv(&mut buffer).ok()?;

    let answers = Message::from_vec(&buffer[..len]).ok()?.answers;
    let addresses = answers.iter().filter_map(|record| match &record.data {
        RData::A(addr) => Some(IpAddr::V4(addr.0)),
        _ => None,
    });
    Some(addresses.collect())
}

const TIMEOUT: Duration = Duration::from_secs(1);
