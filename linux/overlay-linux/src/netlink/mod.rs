//! Netlink sockets, messages and attributes.
//!
//! This is the transport below [`link`](crate::link), [`nft`](crate::nft) and
//! [`conntrack`](crate::conntrack).

mod attributes;
mod fields;
mod message;
mod socket;
pub(crate) mod subscription;

pub(crate) use attributes::{
    Attributes, attributes, find, find_str, find_u16, find_u32, find_u64, text,
};
pub(crate) use fields::{Fields, Malformed, exactly, ip_addr};
pub(crate) use message::{
    ErrorReply, Message, NLMSG_ERROR, messages, netfilter_header, put_request,
};
pub(crate) use socket::{RequestError, Socket, explanation};
