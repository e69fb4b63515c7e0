//! System calls without a safe wrapper in `nix`, each behind a safe function.

mod device;
mod message;
#[allow(
    clippy::unnecessary_cast,
    clippy::cast_possible_truncation,
    reason = "glibc and musl use different types for the lengths in `msghdr`, and for flags"
)]
mod receive;
#[allow(
    clippy::unnecessary_cast,
    clippy::cast_possible_truncation,
    reason = "glibc and musl use different types for the lengths in `msghdr`, and for flags"
)]
mod send;

pub(super) use crate::socket_option::{
    FilterInstruction, attach_filter, drops, set_int_option, set_receive_buffer, set_send_buffer,
};
pub(super) use device::{bind_packet_socket, open_tap, set_promiscuous};
pub(super) use message::RawSocketAddr;
pub(super) use receive::ReceiveBatch;
pub(super) use send::{OutgoingMessage, SendBatch};
