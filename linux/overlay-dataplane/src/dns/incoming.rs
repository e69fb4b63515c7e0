//! Reads the queries of a TCP client. Each stays in the socket until it has been answered, so that after a
//! restart the next data plane still finds it there. The exception is a query that arrives in pieces from a client
//! that pipelines.
#![expect(
    clippy::indexing_slicing,
    reason = "less is consumed than the buffer holds"
)]

use std::{io, os::fd::AsRawFd};

use nix::sys::socket::{MsgFlags, recv};
use tokio::{io::Interest, net::TcpStream};

/// The query that is being read from a connection.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    buffer: Vec<u8>,
    /// How many of the query's bytes are no longer in the socket.
    consumed: usize,
    /// Whether the client has ever sent a query without waiting for the previous answer.
    is_pipelining: bool,
}

impl Incoming {
    /// Waits for the first `len` bytes, which must not be fewer than in the last call for this query. Cancel-safe.
    pub(super) async fn peek(&mut self, stream: &TcpStream, len: usize) -> io::Result<&[u8]> {
        self.buffer.resize(len, 0);

        loop {
            let ready = stream.ready(Interest::READABLE).await?;
            match stream.try_io(Interest::READABLE, || self.try_peek(stream)) {
                Ok(()) => return Ok(&self.buffer),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if ready.is_read_closed() => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(_) => {}
            }
        }
    }

    /// Treats a short read as `WouldBlock`, so that tokio clears readiness and waits for more data.
    fn try_peek(&mut self, stream: &TcpStream) -> io::Result<()> {
        let socket = stream.as_raw_fd();
        let rest = &mut self.buffer[self.consumed..];
        let available = recv(socket, rest, MsgFlags::MSG_PEEK)?;
        if available == rest.len() {
            return Ok(());
        }

        // This may be the end of a large segment, whose memory would keep the receive window closed for the rest.
        if self.is_pipelining {
            self.consumed += recv(socket, &mut rest[..available], MsgFlags::empty())?;
        }
        Err(io::ErrorKind::WouldBlock.into())
    }

    /// Detects pipelining. Call this once the query is complete, and before it is answered.
    pub(super) fn look_ahead(&mut self, stream: &TcpStream) {
        let mut longer = vec![0; self.buffer.len() - self.consumed + 1];
        self.is_pipelining |=
            recv(stream.as_raw_fd(), &mut longer, MsgFlags::MSG_PEEK) == Ok(longer.len());
    }

    /// Removes the query from the socket.
    pub(super) fn consume(&mut self, stream: &TcpStream) -> io::Result<()> {
        recv(
            stream.as_raw_fd(),
            &mut self.buffer[self.consumed..],
            MsgFlags::empty(),
        )?;
        self.consumed = 0;
        Ok(())
    }
}
