//! Linearizable reads (ReadIndex, section 6.4 of Ongaro's dissertation).
//!
//! The leader's engine sends a request's token with its heartbeats. Once a majority has echoed the
//! token, it confirms that request and all earlier ones. It must therefore never see a token twice
//! in a term: a late echo of the first would confirm reads that began after the echo was sent, when
//! there may have been a new leader already.
//!
//! ```text
//!   member, run id, request number │ attempt │ arrival
//!   └────────────── ReadQueue ───────────────┘└ RemoteReads
//! ```

use raft::eraftpb::{Message, MessageType};

use crate::Config;
use crate::output::ProposalId;
use crate::wire::MAX_REQUEST_CONTEXT_LEN;

/// Batches linearizable reads. Before a read, the leader must confirm with a majority that it is
/// still the leader. We keep one confirmation in flight, and reads that arrive meanwhile share the
/// next one.
#[derive(Debug)]
pub(crate) struct ReadQueue {
    waiting: Vec<Read>,
    /// The confirmation in flight.
    request: Option<Request>,
    next_request: u64,
    /// Counts requests and their retries.
    attempts: u64,
    /// The last tick in which the leader was known.
    leader_known: u64,
    member: u64,
    /// Distinguishes requests of this run from those before a restart.
    run_id: u64,
}

#[derive(Debug)]
struct Read {
    id: ProposalId,
    /// The tick in which it arrived.
    since: u64,
}

#[derive(Debug)]
struct Request {
    number: u64,
    reads: Vec<Read>,
    /// The tick in which it was last sent.
    sent: u64,
}

impl ReadQueue {
    pub(crate) fn new(member: u64, run_id: u64) -> Self {
        Self {
            waiting: Vec::new(),
            request: None,
            next_request: 1,
            attempts: 0,
            leader_known: 0,
            member,
            run_id,
        }
    }

    pub(crate) fn push(&mut self, id: ProposalId, now: u64) {
        self.waiting.push(Read { id, since: now });
    }

    /// Whether a confirmation should be requested, or retried for lack of a response.
    pub(crate) fn needs_request(&self, now: u64, config: &Config) -> bool {
        match &self.request {
            Some(request) => now - request.sent >= u64::from(config.heartbeat_ticks) * 3,
            None => !self.waiting.is_empty(),
        }
    }

    /// Batches the waiting reads into a request, or retries the current one, and returns its
    /// token. A retry keeps its number, so that a late response still matches. That is safe because
    /// no read joins a request after its first attempt.
    pub(crate) fn request(&mut self, now: u64) -> Vec<u8> {
        let request = self.request.get_or_insert_with(|| {
            let number = self.next_request;
            self.next_request += 1;
            Request {
                number,
                reads: std::mem::take(&mut self.waiting),
                sent: now,
            }
        });
        request.sent = now;

        let number = request.number;
        self.attempts += 1;
        let mut token = self.token_prefix(number);
        token.extend(self.attempts.to_be_bytes());
        token
    }

    /// Removes the request with this token, and returns its reads.
    pub(crate) fn confirm(&mut self, token: &[u8]) -> Vec<ProposalId> {
        let is_answer = self
            .request
            .as_ref()
            .is_some_and(|request| token.starts_with(&self.token_prefix(request.number)));
        if is_answer && let Some(request) = self.request.take() {
            return request.reads.into_iter().map(|read| read.id).collect();
        }
        Vec::new()
    }

    /// Removes and returns the reads that have timed out. Once there has been no leader for a whole
    /// timeout, new reads fail without waiting. Without a timeout, none fails.
    pub(crate) fn tick(
        &mut self,
        now: u64,
        has_leader: bool,
        timeout_ticks: Option<u64>,
    ) -> Vec<ProposalId> {
        if has_leader {
            self.leader_known = now;
        }
        let Some(timeout_ticks) = timeout_ticks else {
            return Vec::new();
        };
        let is_leader_lost = now - self.leader_known >= timeout_ticks;

        let mut expired = Vec::new();
        let requested = self.request.as_mut().map(|request| &mut request.reads);
        for reads in requested.into_iter().chain([&mut self.waiting]) {
            expired.extend(reads.extract_if(.., |read| {
                is_leader_lost || now - read.since >= timeout_ticks
            }));
        }

        // Give up a request that nobody waits for, so that newer reads do not queue behind it.
        self.request.take_if(|request| request.reads.is_empty());

        expired.into_iter().map(|read| read.id).collect()
    }

    /// The part of the token that all attempts of a request share.
    fn token_prefix(&self, number: u64) -> Vec<u8> {
        [self.member, self.run_id, number]
            .map(u64::to_be_bytes)
            .concat()
    }
}

/// Makes the tokens of other members unique while the leader's engine has them. The network may
/// duplicate a request.
#[derive(Debug, Default)]
pub(crate) struct RemoteReads {
    /// This may start over after a restart, because a member never leads the same term again.
    arrivals: u64,
}

impl RemoteReads {
    /// Whether the heartbeats for this request would still be valid with its tag.
    pub(crate) fn has_room_for_tag(request: &Message) -> bool {
        request
            .entries
            .iter()
            .all(|token| token.data.len() + TAG_LEN <= MAX_REQUEST_CONTEXT_LEN)
    }

    /// Appends a new number to the token, if the message is a read request.
    pub(crate) fn tag_request(&mut self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgReadIndex
            && let Some(token) = message.entries.first_mut()
        {
            self.arrivals += 1;
            token.data = [token.data.as_ref(), self.arrivals.to_be_bytes().as_slice()]
                .concat()
                .into();
        }
    }
}

const TAG_LEN: usize = size_of::<u64>();
