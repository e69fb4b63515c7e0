//! Tells from the kernel's notifications which tables other programs have changed.
//!
//! The generation only shows that some table has. Where fail2ban or dnsmasq change theirs all the time, that
//! would make us read ours before every update.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;

use nix::libc::NETLINK_NETFILTER;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::batch::{Action, Op};
use super::observed::Observed;
use super::ruleset::{Family, TableKey};
use super::uapi::*;
use super::user_data::is_owned_by;
use crate::netlink::subscription::{LARGE_BUFFER_LEN, MAX_DRAINED, NFNLGRP_NFTABLES, subscribe};
use crate::netlink::{Malformed, Message, find, find_str, find_u32, messages};
use crate::socket_option::set_receive_buffer;

/// What other programs have changed in their own tables.
#[derive(Clone, Debug, Default)]
pub struct ForeignChanges {
    /// Whether a table or a base chain may have come, gone or changed.
    has_hooks: bool,
    /// The tables in which anything else has.
    tables: BTreeSet<TableKey>,
}

impl ForeignChanges {
    /// Stands for changes that we know nothing about.
    pub(super) const UNKNOWN: Self = Self {
        has_hooks: true,
        tables: BTreeSet::new(),
    };

    /// Whether they can matter to someone who has selected these tables by their base chains.
    pub(crate) fn affect<'a>(&self, mut tables: impl Iterator<Item = &'a TableKey>) -> bool {
        self.has_hooks || tables.any(|table| self.tables.contains(table))
    }
}

/// A subscription, and what it has shown so far.
#[derive(Debug)]
pub(super) struct Watch {
    socket: netlink_sys::Socket,
    /// The socket through which we make our own changes.
    own_port: u32,
    /// The generation after the last transaction that we have heard of.
    generation: Option<u32>,
    own_tables: BTreeSet<TableKey>,
    /// Whether the kernel keeps others from changing them.
    are_protected: bool,
    /// Whether another program may have changed them since they were read.
    pub(super) are_touched: bool,
    pub(super) foreign: ForeignChanges,
}

impl Watch {
    /// Subscribes in the calling thread's namespace.
    pub(super) fn open(own_port: u32) -> io::Result<Self> {
        let socket = subscribe(NETLINK_NETFILTER, &[NFNLGRP_NFTABLES], 0)?;
        set_receive_buffer(socket.as_fd(), LARGE_BUFFER_LEN)?;
        Ok(Self {
            socket,
            own_port,
            generation: None,
            own_tables: BTreeSet::new(),
            are_protected: false,
            are_touched: false,
            foreign: ForeignChanges::default(),
        })
    }

    /// Call this before our tables are read, with the current generation.
    pub(super) fn start_reading(&mut self, owner: &str, generation: u32) {
        self.generation = Some(generation);
        self.drain(owner);
        self.are_touched = false;
    }

    pub(super) fn finish_reading(&mut self, observed: &Observed) {
        self.own_tables = observed.owned().cloned().collect();
        self.are_protected =
            observed.protect && observed.tables.values().all(|table| table.has_socket);
    }

    /// Call this after a transaction of ours.
    pub(super) fn add_own_tables(&mut self, ops: &[Op]) {
        for op in ops {
            if matches!(op.action, Action::AddTable { .. }) {
                self.own_tables.insert(op.table.clone());
            }
        }
    }

    /// Stops listening, and returns the generation up to which nothing was missed.
    pub(super) fn pause(&mut self, owner: &str) -> io::Result<Option<u32>> {
        self.socket.drop_membership(NFNLGRP_NFTABLES)?;
        self.drain(owner);
        Ok(self.generation)
    }

    pub(super) fn resume(&self) -> io::Result<()> {
        self.socket.add_membership(NFNLGRP_NFTABLES)
    }

    /// Call this after [`resume`](Self::resume). If the generation is not what our own transaction has led to, we
    /// have missed another.
    pub(super) fn catch_up(&mut self, expected: Option<u32>, present: u32) {
        if expected != Some(present) {
            self.note_loss();
        }
        self.generation = Some(present);
    }

    /// Takes in the pending notifications. Does not block.
    pub(super) fn drain(&mut self, owner: &str) {
        let mut datagram = Vec::with_capacity(MAX_DATAGRAM_LEN);
        for _ in 0..MAX_DRAINED {
            datagram.clear();
            match recv(
                &self.socket,
                spare_capacity(&mut datagram),
                RecvFlags::DONTWAIT,
            ) {
                Ok(_) => {}
                Err(Errno::AGAIN) => return,
                // Usually `ENOBUFS`: the kernel has dropped some.
                Err(_) => self.note_loss(),
            }

            for message in messages(&datagram) {
                if message
                    .and_then(|message| self.note(message, owner))
                    .is_err()
                {
                    self.note_loss();
                }
            }
        }
        self.note_loss();
    }

    fn note(&mut self, message: Message<'_>, owner: &str) -> Result<(), Malformed> {
        let (family, attributes) = message.netfilter()?;
        let kind = message.kind & 0xff;
        if kind == NFT_MSG_NEWGEN {
            self.generation = find_u32(attributes, NFTA_GEN_ID);
            return Ok(());
        }
        if message.port == self.own_port {
            return Ok(());
        }
        let Some(table) = table_of(family, attributes)? else {
            return Ok(());
        };

        // A saved firewall can bring back a table of ours that we no longer have.
        let has_own_tag = kind == NFT_MSG_NEWTABLE
            && find(attributes, NFTA_TABLE_USERDATA).is_some_and(|data| is_owned_by(data, owner));
        self.are_touched |= has_own_tag || self.own_tables.contains(&table);

        let is_base_chain = matches!(kind, NFT_MSG_NEWCHAIN | NFT_MSG_DELCHAIN)
            && find(attributes, NFTA_CHAIN_HOOK).is_some();
        if is_base_chain || matches!(kind, NFT_MSG_NEWTABLE | NFT_MSG_DELTABLE) {
            self.foreign = ForeignChanges::UNKNOWN;
        } else if !self.foreign.has_hooks {
            self.foreign.tables.insert(table);
        }
        Ok(())
    }

    fn note_loss(&mut self) {
        self.are_touched |= !self.are_protected;
        self.foreign = ForeignChanges::UNKNOWN;
    }
}

/// The table that a message is about. All kinds of objects name it in attribute 1. `None` for a family that
/// does not concern us, such as `arp`.
pub(super) fn table_of(family: u8, attributes: &[u8]) -> Result<Option<TableKey>, Malformed> {
    let name = find_str(attributes, NFTA_TABLE_NAME).ok_or(Malformed)?;
    Ok(Family::from_number(family).map(|family| TableKey { family, name }))
}

/// The kernel packs notifications into datagrams of at most 8 KiB.
const MAX_DATAGRAM_LEN: usize = 8192;
