//! The body of a request on its way to the engine.

use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use swarm_io::Spawner;

use crate::api::handlers::unsupported::drain;

/// Reads the rest of the body if the engine does not, because it has refused the request. Closing the connection
/// instead would break the client's write, and it would report that rather than the engine's reason.
pub(super) struct Upload {
    pub(super) body: Body,
    pub(super) tasks: Spawner,
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !self.body.is_end_stream() {
            self.tasks
                .spawn("refused upload", drain(take(&mut self.body)));
        }
    }
}
