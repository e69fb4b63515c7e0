//! Runs dumps, and stops reading those that are too long.

use std::sync::PoisonError;

use netlink_packet_route::RouteNetlinkMessage as Message;
use nix::errno::Errno;
use nix::libc::NETLINK_ROUTE;

use super::{Netlink, body};
use crate::link::error::LinkError;
use crate::netlink::{Malformed, RequestError, Socket};
use crate::netns::visit;

/// A request for a list.
pub(in crate::link) struct Dump {
    /// What it lists, for error messages.
    objects: &'static str,
    kind: u16,
    body: Vec<u8>,
    /// How many bytes are read if the namespace is not ours.
    max_len: usize,
    is_filtered: bool,
    is_foreign: bool,
}

/// The entries of a list, or its first ones.
pub(in crate::link) struct Listed<T> {
    pub(in crate::link) entries: Vec<T>,
    pub(in crate::link) is_complete: bool,
}

impl Dump {
    pub(in crate::link) fn new(objects: &'static str, request: &Message) -> Self {
        let body = body(request).expect("a request for a dump has only a few numbers");
        Self::of_header(objects, request.message_type(), body)
    }

    /// For the objects that [`Message`] does not have.
    pub(in crate::link) const fn of_header(
        objects: &'static str,
        kind: u16,
        body: Vec<u8>,
    ) -> Self {
        Self {
            objects,
            kind,
            body,
            max_len: MAX_LEN,
            is_filtered: false,
            is_foreign: false,
        }
    }

    pub(in crate::link) const fn with_max_len(mut self, len: usize) -> Self {
        self.max_len = len;
        self
    }

    /// Makes the kernel apply the routing table, the protocol or the link that the request names, and leave out cached routes.
    pub(in crate::link) const fn filtered(mut self) -> Self {
        self.is_filtered = true;
        self
    }

    /// Limits the list on any handle, because the request names another namespace.
    pub(in crate::link) const fn of_other_namespace(mut self) -> Self {
        self.is_foreign = true;
        self
    }

    fn error(&self, cause: impl Into<RequestError>) -> LinkError {
        LinkError::new(format!("list {}", self.objects), None, cause)
    }
}

impl Netlink {
    /// Reads a list that is of no use unless it is complete.
    pub(in crate::link) fn list_all<T>(
        &self,
        dump: &Dump,
        decode: impl FnMut(&[u8]) -> Result<Option<T>, Malformed>,
    ) -> Result<Vec<T>, LinkError> {
        let listed = self.list(dump, decode)?;
        if !listed.is_complete {
            return Err(dump.error(RequestError::TooMany));
        }
        Ok(listed.entries)
    }

    /// Reads a list up to the handle's limit. Messages are decoded as they arrive, so that those which the
    /// caller leaves out take no memory.
    pub(in crate::link) fn list<T>(
        &self,
        dump: &Dump,
        mut decode: impl FnMut(&[u8]) -> Result<Option<T>, Malformed>,
    ) -> Result<Listed<T>, LinkError> {
        let mut socket = self.socket.lock().unwrap_or_else(PoisonError::into_inner);
        let max_len = if self.is_limited || dump.is_foreign {
            dump.max_len
        } else {
            usize::MAX
        };

        let mut entries = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            entries.clear();
            socket.limit_lists(max_len);

            match run(&mut socket, dump, &mut |body| {
                entries.extend(decode(body)?);
                Ok(())
            }) {
                // The kernel lacks the protocol family, or the routing table or the link does not exist.
                Ok(())
                | Err(RequestError::Rejected {
                    errno: Errno::EOPNOTSUPP | Errno::EAFNOSUPPORT | Errno::ENOENT | Errno::ENODEV,
                    ..
                }) => break,
                Err(RequestError::Interrupted) => {}
                Err(RequestError::TooMany) => {
                    // A dump can only be abandoned along with its socket.
                    let opened = visit(&self.netns, || Socket::open(NETLINK_ROUTE)).flatten();
                    *socket = opened.map_err(|error| dump.error(error))?;
                    return Ok(Listed {
                        entries,
                        is_complete: false,
                    });
                }
                Err(error) => return Err(dump.error(error)),
            }
        }

        Ok(Listed {
            entries,
            is_complete: true,
        })
    }
}

fn run(
    socket: &mut Socket,
    dump: &Dump,
    each: &mut dyn FnMut(&[u8]) -> Result<(), Malformed>,
) -> Result<(), RequestError> {
    // The option also changes what the kernel accepts in other requests, so it does not stay on.
    if dump.is_filtered {
        socket.set_strict(true)?;
    }

    let listed = socket.list(dump.kind, &[&dump.body], |entry| each(entry.body));

    if dump.is_filtered {
        socket.set_strict(false)?;
    }
    listed
}

const MAX_LEN: usize = 1 << 20;
/// After this many interrupted dumps, we settle for the last one and let the next observation
/// correct it.
const MAX_ATTEMPTS: u32 = 5;
