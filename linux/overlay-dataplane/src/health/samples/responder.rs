//! The receiving side of surveys: records which samples arrive, and reports them.

use std::{collections::VecDeque, net::IpAddr};

use super::{
    environment::{Environment, ReceiveErrors},
    message::Message,
};
use crate::Vni;

/// The most recent surveys of other hosts, newest first.
#[derive(Debug, Default)]
pub(super) struct Responder(VecDeque<Tally>);

#[derive(Debug)]
struct Tally {
    peer: IpAddr,
    id: u32,
    arrived: u128,
    /// The counters at the start of a full survey.
    errors: Option<ReceiveErrors>,
}

impl Responder {
    pub(super) fn open(
        &mut self,
        env: &impl Environment,
        peer: IpAddr,
        id: u32,
        vni: Vni,
        is_full: bool,
    ) -> Message {
        // A retransmitted `Open` must not reset the count.
        if self.tally(peer, id).is_none() {
            let errors = is_full.then(|| env.receive_errors());
            self.0.push_front(Tally {
                peer,
                id,
                arrived: 0,
                errors,
            });
            self.0.truncate(MAX_SURVEYS);
        }
        Message::Ready {
            has_network: env.mtu(vni).is_some(),
        }
    }

    pub(super) fn record(&mut self, peer: IpAddr, short_id: u16, sample: u128) {
        // A sample has room for only the low 16 bits of the id. If two surveys share them, the newer one is found
        // first.
        if let Some(tally) = self
            .0
            .iter_mut()
            .find(|tally| tally.peer == peer && tally.id & 0xffff == u32::from(short_id))
        {
            tally.arrived |= sample;
        }
    }

    /// Returns `None` if samples may be missing through no fault of the network: this process has
    /// restarted since the survey began, or was too slow to empty its socket.
    pub(super) fn report(
        &self,
        env: &impl Environment,
        peer: IpAddr,
        id: u32,
        is_final: bool,
    ) -> Option<Message> {
        let tally = self.tally(peer, id)?;

        let mut checksum_errors = 0;
        if let Some(before) = tally.errors {
            let now = env.receive_errors();

            // The socket's counter also includes other drops, such as bad checksums, and the overflow counter covers
            // the whole host. Only both together point to an overflow of our socket.
            if now.socket_drops > before.socket_drops && now.overflows > before.overflows {
                return None;
            }
            let increase = now.bad_checksums.saturating_sub(before.bad_checksums);
            checksum_errors = u32::try_from(increase).unwrap_or(u32::MAX);
        }

        Some(Message::Report {
            is_final,
            arrived: tally.arrived,
            checksum_errors,
            received: env.received_from(peer),
        })
    }

    fn tally(&self, peer: IpAddr, id: u32) -> Option<&Tally> {
        self.0
            .iter()
            .find(|tally| tally.peer == peer && tally.id == id)
    }
}

/// Bounds the memory that peers can make us use. The oldest survey is dropped first.
const MAX_SURVEYS: usize = 128;
