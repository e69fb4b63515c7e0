//! Socket and body wrappers that tell their [`Connection`] when the server is waiting for the client.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use axum::body::{Body, Bytes, HttpBody};
use futures_util::stream;
use hyper::body::{Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connections::{Connection, Wait};

/// A socket that fails as soon as its connection is closed.
#[derive(Debug)]
pub(super) struct WatchedSocket<S> {
    pub(super) socket: S,
    pub(super) connection: Arc<Connection>,
}

/// The body of a request.
#[derive(Debug)]
pub(super) struct RequestBody {
    pub(super) body: Body,
    pub(super) connection: Arc<Connection>,
}

/// A response body. Dropping it starts the timer for the next request.
#[derive(Debug)]
pub(super) struct ResponseBody {
    pub(super) content: Content,
    pub(super) connection: Arc<Connection>,
}

/// The content of a response, of which a large part may be in memory.
#[derive(Debug)]
pub(super) struct Content {
    buffered: Bytes,
    rest: Body,
}

impl Content {
    pub(super) fn new(mut body: Body) -> Self {
        // A length alone does not mean that the body is in memory, because the engine's streams may have one too.
        let mut buffered = Bytes::new();
        if body.size_hint().lower() > MAX_SMALL_LEN as u64 {
            match Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Some(Ok(frame))) => buffered = frame.into_data().unwrap_or_default(),
                Poll::Ready(Some(Err(error))) => {
                    body = Body::from_stream(stream::iter([Err::<Bytes, _>(error)]))
                }
                Poll::Ready(None) | Poll::Pending => {}
            }
        }

        // An encoder doubles its buffer as it goes, so the spare capacity may be as large as what we account for.
        if !buffered.is_empty() {
            buffered = Vec::from(buffered).into_boxed_slice().into();
        }
        Self {
            buffered,
            rest: body,
        }
    }

    /// The length, if the content is large and all of it is in memory.
    pub(super) fn large_len(&self) -> Option<usize> {
        let len = self.buffered.len();
        (len > MAX_SMALL_LEN && self.rest.is_end_stream()).then_some(len)
    }

    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.buffered.is_empty() {
            return Pin::new(&mut self.rest).poll_frame(context);
        }

        // hyper copies each frame into its buffer, which keeps its capacity until the connection ends.
        let part = self
            .buffered
            .split_to(self.buffered.len().min(MAX_SMALL_LEN));
        Poll::Ready(Some(Ok(Frame::data(part))))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.connection.is_closed_for_reader(context.waker()) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.connection.is_closed_for_writer(context.waker()) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }

        let waker = self.connection.begin_write();
        let result = Pin::new(&mut self.socket).poll_write(&mut Context::from_waker(&waker), bytes);
        match result {
            Poll::Pending => self.connection.start_wait(Wait::Reader),
            Poll::Ready(_) => self.connection.record_write(),
        }
        result
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The layers above only flush once their own buffers are empty, so the response is no longer in memory.
        self.connection.set_response_len(0);
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        match frame {
            Poll::Pending => self.connection.start_wait(Wait::Body),
            Poll::Ready(_) => self.connection.end_wait(Wait::Body),
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.connection.end_wait(Wait::Body);
        self.connection.set_request_len(0);
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = self.content.poll_frame(context);

        // A frame stays in memory until the client has read it.
        if let Poll::Ready(Some(Ok(frame))) = &frame
            && let Some(bytes) = frame.data_ref()
        {
            self.connection.set_response_len(bytes.len());
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.content.buffered.is_empty() && self.content.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let Content { buffered, rest } = &self.content;
        match rest.size_hint().exact() {
            Some(len) => SizeHint::with_exact(len + buffered.len() as u64),
            None => SizeHint::default(),
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.connection.end_response();
    }
}

/// A response up to this size fits into the buffer of a socket.
const MAX_SMALL_LEN: usize = 64 << 10;
