//! HTTP requests over persistent connections, with as little work as possible per request.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use swarm_client::clock;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::task::JoinSet;

/// Numbered requests, one at a time over each connection.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub(crate) socket: PathBuf,
    pub(crate) connections: u16,
    /// Returns the request of a number.
    pub(crate) request: fn(u32) -> String,
}

impl Load {
    /// Sends the requests `from..to`, or as many of them as are answered within `duration`. Returns
    /// the next number.
    ///
    /// # Errors
    ///
    /// A connection broke, or an answer is an error.
    pub(crate) async fn send(&self, from: u32, to: u32, duration: Duration) -> io::Result<u32> {
        let next = Arc::new(AtomicU32::new(from));
        let end = clock::now() + duration;
        let mut clients = JoinSet::new();
        for _ in 0..self.connections {
            let connection = Connection::open(&self.socket).await?;
            clients.spawn(send_in_turn(
                connection,
                self.request,
                Arc::clone(&next),
                to,
                end,
            ));
        }
        while let Some(client) = clients.join_next().await {
            client.map_err(io::Error::other)??;
        }
        Ok(next.load(Ordering::Relaxed).min(to))
    }
}

async fn send_in_turn(
    mut connection: Connection,
    request: fn(u32) -> String,
    next: Arc<AtomicU32>,
    to: u32,
    end: Instant,
) -> io::Result<()> {
    while clock::now() < end {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= to {
            break;
        }
        connection.exchange(&request(number)).await?;
    }
    Ok(())
}

/// A connection to a server.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: UnixStream,
    /// The unread part of the answer.
    buffer: Vec<u8>,
}

impl Connection {
    /// Connects to a server.
    ///
    /// # Errors
    ///
    /// It does not listen.
    pub(crate) async fn open(socket: &Path) -> io::Result<Self> {
        Ok(Self {
            stream: UnixStream::connect(socket).await?,
            buffer: Vec::with_capacity(4096),
        })
    }

    /// Sends a request and waits for the answer.
    ///
    /// # Errors
    ///
    /// The connection broke, or the answer is an error.
    pub(crate) async fn exchange(&mut self, request: &str) -> io::Result<()> {
        self.stream.write_all(request.as_bytes()).await?;
        self.buffer.clear();
        loop {
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some(len) = answer_len(&self.buffer)
                && self.buffer.len() >= len
            {
                break;
            }
        }
        if self.buffer.starts_with(b"HTTP/1.1 2") {
            return Ok(());
        }
        Err(io::Error::other(
            String::from_utf8_lossy(&self.buffer).into_owned(),
        ))
    }
}

/// A POST request with a body in JSON.
pub(crate) fn post(path: &str, body: &str) -> String {
    let len = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {len}\r\n\r\n{body}"
    )
}

/// The length of an answer with its head; `None` while the head is incomplete.
fn answer_len(answer: &[u8]) -> Option<usize> {
    let head = answer.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
    let name = b"content-length:";
    let value = answer
        .get(..head)?
        .split(|byte| *byte == b'\n')
        .find(|line| {
            line.get(..name.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(name))
        })
        .and_then(|line| line.get(name.len()..));
    let len = value.and_then(|value| {
        std::str::from_utf8(value)
            .ok()?
            .trim()
            .parse::<usize>()
            .ok()
    });
    Some(head + len.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_an_answer_includes_its_head() {
        let answer = b"HTTP/1.1 201 Created\r\nContent-Length: 12\r\n\r\n{";
        assert_eq!(answer_len(answer), Some(answer.len() - 1 + 12));
        assert_eq!(answer_len(b"HTTP/1.1 200 OK\r\n\r\n"), Some(19));
        assert_eq!(
            answer_len(b"HTTP/1.1 200 OK\r\ncontent-length: 12\r\n"),
            None
        );
    }
}
