//! The sending side of one survey.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use super::{
    environment::Environment,
    message::Message,
    outcome::LostSamples,
    packet::{self, PER_FLOW, Template},
};

#[derive(Debug)]
pub(super) struct Survey {
    pub(super) peer: IpAddr,
    pub(super) template: Template,
    pub(super) is_full: bool,
    pub(super) deadline: Instant,
    id: u32,
    phase: Phase,
    unsent: u128,
    sent: u128,
    /// Control messages sent since the last reply. Counting them instead of measuring time means that
    /// a pause of this process cannot make a survey fail.
    attempts: u8,
    /// The source port of the control messages, once the default one has gone unanswered.
    control_port: Option<u16>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    Opening,
    Sending,
    Querying,
}

/// How a survey ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Unanswered,
    /// One of the two hosts lacks the network, or no source port was available.
    Skipped,
    /// `received` is the peer's running total of real traffic from this host.
    Reported {
        lost: Option<LostSamples>,
        received: Option<u64>,
    },
}

impl Survey {
    pub(super) const fn new(
        now: Instant,
        id: u32,
        peer: IpAddr,
        template: Template,
        is_full: bool,
    ) -> Self {
        Self {
            peer,
            template,
            is_full,
            deadline: now,
            id,
            phase: Phase::Opening,
            unsent: if is_full {
                packet::ALL
            } else {
                packet::SPOT_CHECK
            },
            sent: 0,
            attempts: 0,
            control_port: None,
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant, env: &impl Environment) -> Option<End> {
        if now < self.deadline {
            return None;
        }

        let message = match self.phase {
            Phase::Opening => Message::Open {
                vni: self.template.vni,
                is_full: self.is_full,
            },
            Phase::Sending => return self.send_batch(now, env),
            Phase::Querying => Message::Query { is_final: true },
        };
        self.send_control(now, env, message)
    }

    pub(super) fn handle_reply(
        &mut self,
        now: Instant,
        env: &impl Environment,
        reply: Message,
    ) -> Option<End> {
        match (self.phase, reply) {
            (Phase::Opening, Message::Ready { has_network: false }) => Some(End::Skipped),
            (Phase::Opening, Message::Ready { has_network: true }) => {
                self.attempts = 0;
                self.phase = Phase::Sending;
                self.send_batch(now, env)
            }
            (
                Phase::Querying,
                Message::Report {
                    is_final,
                    arrived,
                    checksum_errors,
                    received,
                },
            ) => {
                self.attempts = 0;

                // Missing samples may still be on their way, so only the final report can blame them.
                let lost = LostSamples::find(&self.template, self.sent, arrived, checksum_errors);
                (is_final || lost.is_none()).then_some(End::Reported { lost, received })
            }
            _ => None,
        }
    }

    fn send_batch(&mut self, now: Instant, env: &impl Environment) -> Option<End> {
        let Some(mtu) = env.mtu(self.template.vni) else {
            return Some(End::Skipped);
        };

        for index in packet::indexes(self.unsent).take(BATCH) {
            // A sample that could not be sent is not retried. It stays out of `sent`, so it does not count as lost.
            self.unsent &= !(1 << index);
            let port = self.template.source_port(index / PER_FLOW);
            let sample = self.template.emit(self.id, index, mtu);
            if env.send(Some(port), self.peer, &sample) {
                self.sent |= 1 << index;
            }
        }

        if self.unsent != 0 {
            self.deadline = now + BATCH_INTERVAL;
            return None;
        }
        if self.sent == 0 {
            return Some(End::Skipped);
        }

        // Ask right away. If samples are still missing, the retry timer sends the final query.
        self.phase = Phase::Querying;
        self.send_control(now, env, Message::Query { is_final: false })
    }

    fn send_control(
        &mut self,
        now: Instant,
        env: &impl Environment,
        message: Message,
    ) -> Option<End> {
        if self.attempts == MAX_ATTEMPTS {
            return Some(End::Unanswered);
        }

        // The last attempt may have been hashed onto a dead link, so retry from a different port.
        if self.attempts > 0 {
            self.control_port = Some(self.template.source_port(self.attempts));
        }
        env.send(self.control_port, self.peer, &message.emit(self.id));
        self.attempts += 1;
        self.deadline = now + RETRY_INTERVAL;
        None
    }
}

/// Samples are paced, because a single burst could overflow a queue and cause the loss it measures.
const BATCH: usize = 8;
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const MAX_ATTEMPTS: u8 = 10;
