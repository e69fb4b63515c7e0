//! A unix socket that reads a stream of small messages in batches.
//!
//! An engine writes each line of a log separately. If we waited for the socket all the time, each line would wake a
//! thread, which costs the engine and us more than the line itself. So in a stream, a small read is followed by a
//! short pause, during which the socket is not watched at all.

use std::{
    io::{self, IoSlice},
    os::unix::net::UnixStream as UnwatchedStream,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::UnixStream,
    time::{Sleep, sleep},
};

pub(crate) struct PacedSocket {
    /// The socket is in one of these two.
    watched: Option<UnixStream>,
    unwatched: Option<UnwatchedStream>,
    pause: Option<Pin<Box<Sleep>>>,
    /// The reads since the last write. `None` while a write is waiting, for which the socket has to stay watched.
    reads: Option<u32>,
}

impl PacedSocket {
    pub(crate) const fn new(socket: UnixStream) -> Self {
        Self {
            watched: Some(socket),
            unwatched: None,
            pause: None,
            reads: Some(0),
        }
    }

    fn watched(&mut self) -> io::Result<Pin<&mut UnixStream>> {
        if let Some(socket) = self.unwatched.take() {
            self.watched = Some(UnixStream::from_std(socket)?);
        }
        let socket = self.watched.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        Ok(Pin::new(socket))
    }
}

impl AsyncRead for PacedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }

        let room = buffer.remaining();
        ready!(self.watched()?.poll_read(context, buffer))?;
        let is_small = room - buffer.remaining() < room.min(SMALL_LEN);

        self.reads = self.reads.map(|reads| reads.saturating_add(1));
        if is_small && self.reads > Some(MAX_READS_OF_ANSWER) {
            self.unwatched = self.watched.take().map(UnixStream::into_std).transpose()?;
            self.pause = Some(Box::pin(sleep(PAUSE)));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PacedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = self.watched()?.poll_write_vectored(context, slices);
        self.reads = written.is_ready().then_some(0);
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.watched()?.poll_shutdown(context)
    }
}

/// More reads than this without a write mean a stream. A conversation, such as a terminal's, is never delayed.
const MAX_READS_OF_ANSWER: u32 = 16;
const SMALL_LEN: usize = 4 << 10;
/// Tokio rounds this up to its next millisecond. The socket has room for about 250 messages, which is what dockerd
/// writes in two.
const PAUSE: Duration = Duration::from_micros(200);

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, split};

    use super::*;

    #[tokio::test]
    async fn only_a_stream_is_paced() {
        for is_conversation in [false, true] {
            let (near, mut far) = UnixStream::pair().unwrap();
            let mut socket = PacedSocket::new(near);

            for _ in 0..2 * MAX_READS_OF_ANSWER {
                if is_conversation {
                    socket.write_all(b"question").await.unwrap();
                }
                far.write_all(b"line").await.unwrap();
                assert_eq!(socket.read(&mut [0; 100]).await.unwrap(), 4);
            }
            assert_eq!(socket.watched.is_some(), is_conversation);
        }
    }

    #[tokio::test]
    async fn a_write_that_waits_during_a_stream_is_completed() {
        let (near, mut far) = UnixStream::pair().unwrap();
        let (mut reader, mut writer) = split(PacedSocket::new(near));
        let mut input = vec![0; 4 << 20];

        let sent = input.clone();
        let writing = tokio::spawn(async move { writer.write_all(&sent).await });
        for _ in 0..2 * MAX_READS_OF_ANSWER {
            far.write_all(b"line").await.unwrap();
            assert_eq!(reader.read(&mut [0; 100]).await.unwrap(), 4);
        }

        far.read_exact(&mut input).await.unwrap();
        writing.await.unwrap().unwrap();
    }
}
