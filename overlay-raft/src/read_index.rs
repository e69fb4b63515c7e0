use crate::Config;
use crate::output::ProposalId;

/// Batches linearizable reads. Before a read, the leader must confirm with a majority that it is
/// still the leader. We keep one confirmation in flight, and reads that arrive meanwhile share the
/// next one.
#[derive(Debug)]
pub(crate) struct ReadQueue {
    waiting: Vec<Read>,
    /// The confirmation in flight.
    request: Option<Request>,
    next_request: u64,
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
    /// context for the engine. A retry keeps its number so that a late response still matches.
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
        self.context(number)
    }

    /// Removes the request with this context, and returns its reads.
    pub(crate) fn confirm(&mut self, context: &[u8]) -> Vec<ProposalId> {
        let is_answer = self
            .request
            .as_ref()
            .is_some_and(|request| context == self.context(request.number));
        if is_answer && let Some(request) = self.request.take() {
            return request.reads.into_iter().map(|read| read.id).collect();
        }
        Vec::new()
    }

    /// Removes and returns the reads that have timed out. Once there has been no leader for a whole
    /// timeout, new reads fail without waiting.
    pub(crate) fn tick(
        &mut self,
        now: u64,
        has_leader: bool,
        timeout_ticks: u64,
    ) -> Vec<ProposalId> {
        if has_leader {
            self.leader_known = now;
        }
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

    /// The token that identifies a request in the engine's messages.
    fn context(&self, number: u64) -> Vec<u8> {
        [self.member, self.run_id, number]
            .map(u64::to_be_bytes)
            .concat()
    }
}
