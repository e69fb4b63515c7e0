//! serf's protocol between members without sockets: events and forged messages.

mod cluster;
mod events;
mod forged;
