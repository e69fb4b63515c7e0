//! Queries of this node, with their responses, and received ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::wire::{QueryMessage, ResponseMessage};
use super::{Event, filter, pattern};
use crate::NodeName;

/// A query to all members, or to those that match its filters.
///
/// ```
/// use overlay_gossip::serf::Query;
///
/// let mut query = Query::new("uptime", "in seconds");
/// query.tags.insert("role".into(), "^(web|db)$".into());
/// query.ack = true;
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Query {
    /// Its name. Names that begin with `_serf_` are reserved.
    pub name: String,
    /// Its content.
    pub payload: Bytes,
    /// Names of the members that receive it; empty: all members.
    pub nodes: Vec<NodeName>,
    /// Tags and regular expressions in Go's syntax (RE2); members receive the query if all of them
    /// match. A missing tag counts as empty.
    pub tags: BTreeMap<String, String>,
    /// Whether members acknowledge the query: [`Event::QueryAck`].
    pub ack: bool,
    /// Number of other members that also relay each response, in case the direct one is lost. Has
    /// no effect in clusters with fewer members.
    pub relay: u8,
    /// Time for responses. `None`: 16 gossip intervals for each digit of the number of members, as
    /// serf.
    pub timeout: Option<Duration>,
}

/// Identifies a query of this node.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct QueryId {
    pub(super) ltime: u64,
    pub(super) id: u32,
}

/// A query that this node has received, perhaps from itself. Respond with
/// [`Membership::respond_to_query`](crate::Membership::respond_to_query).
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReceivedQuery {
    /// Its name.
    pub name: String,
    /// Its content.
    pub payload: Bytes,
    /// The member that sent it; serf before version 0.9 does not say that.
    pub from: Option<NodeName>,
    /// Later responses are ignored.
    pub deadline: Instant,
    pub(super) id: QueryId,
    /// Address for responses.
    pub(crate) reply_to: SocketAddr,
    /// Number of members that relay each response.
    pub(crate) relay: u8,
}

/// Why a query was not sent.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum QueryError {
    /// serf nodes reject longer queries.
    #[error("the query has {len} bytes; {max} are allowed")]
    TooLong { len: usize, max: usize },
    /// Members could not evaluate the filter.
    #[error("{pattern:?} for the tag {tag} is no regular expression in Go's syntax, or too large")]
    Pattern { tag: String, pattern: String },
    /// Members would ignore the query.
    #[error("the query has {count} filters; {max} are allowed")]
    TooManyFilters { count: usize, max: usize },
    /// Wait until some of them are finished.
    #[error("{running} queries are running already")]
    TooManyQueries { running: usize },
    /// This node was not created with [`Membership::with_serf`](crate::Membership::with_serf).
    #[error(
        "serf is not enabled; create the node with `Membership::with_serf` or `Agent::bind_serf`"
    )]
    Disabled,
    /// The agent has been shut down.
    #[error("this node has been shut down")]
    Stopped,
}

/// Why a response was not sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum ResponseError {
    /// serf nodes reject longer responses.
    #[error("the response has {len} bytes; {max} are allowed")]
    TooLong { len: usize, max: usize },
    /// The sender of the query ignores responses now.
    #[error("the timeout of the query has passed")]
    Late,
    /// This node was not created with [`Membership::with_serf`](crate::Membership::with_serf).
    #[error(
        "serf is not enabled; create the node with `Membership::with_serf` or `Agent::bind_serf`"
    )]
    Disabled,
}

impl Query {
    /// A query to all members, without acknowledgements.
    #[must_use]
    pub fn new(name: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        Self {
            name: name.into(),
            payload: payload.into(),
            ..Self::default()
        }
    }

    /// Checks and encodes the filters.
    pub(super) fn encode_filters(&self) -> Result<Vec<u8>, QueryError> {
        let count = self.tags.len() + usize::from(!self.nodes.is_empty());
        let max = usize::try_from(filter::MAX_FILTERS).unwrap_or(usize::MAX);
        if count > max {
            return Err(QueryError::TooManyFilters { count, max });
        }
        if let Some((tag, pattern)) = self
            .tags
            .iter()
            .find(|(_, pattern)| !pattern::is_valid(pattern))
        {
            return Err(QueryError::Pattern {
                tag: tag.clone(),
                pattern: pattern.clone(),
            });
        }
        Ok(filter::to_vec(&self.nodes, &self.tags))
    }
}

impl fmt::Display for QueryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ltime, self.id)
    }
}

impl ReceivedQuery {
    pub(super) fn new(now: Instant, query: &QueryMessage<'_>, reply_to: SocketAddr) -> Self {
        Self {
            name: query.name.to_owned(),
            payload: Bytes::copy_from_slice(query.payload),
            from: NodeName::new(query.from).ok(),
            deadline: now + query.timeout.min(MAX_TIMEOUT),
            id: QueryId {
                ltime: query.ltime,
                id: query.id,
            },
            reply_to,
            relay: query.relay.min(MAX_RELAY),
        }
    }

    /// The name of a query that serf answers itself, without its prefix.
    pub(crate) fn internal_name(&self) -> Option<&str> {
        self.name.strip_prefix("_serf_")
    }
}

/// Queries of this node whose timeout has not passed.
#[derive(Debug, Default)]
pub(super) struct RunningQueries(BTreeMap<QueryId, RunningQuery>);

#[derive(Debug)]
struct RunningQuery {
    deadline: Instant,
    wants_acks: bool,
    /// Limit for acks and for responses.
    max_replies: usize,
    acks: BTreeSet<NodeName>,
    responses: BTreeSet<NodeName>,
}

impl RunningQueries {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn contains(&self, id: QueryId) -> bool {
        self.0.contains_key(&id)
    }

    pub(super) fn add(&mut self, id: QueryId, deadline: Instant, wants_acks: bool, members: usize) {
        let (acks, responses) = (BTreeSet::new(), BTreeSet::new());
        // There may be members that this node does not know yet.
        let max_replies = members + members / 4 + 16;
        self.0.insert(
            id,
            RunningQuery {
                deadline,
                wants_acks,
                max_replies,
                acks,
                responses,
            },
        );
    }

    /// The event of an ack or response; `None` if it is late or a duplicate.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        response: &ResponseMessage<'_>,
    ) -> Option<Event> {
        let query = QueryId {
            ltime: response.ltime,
            id: response.id,
        };
        let running = self
            .0
            .get_mut(&query)
            .filter(|running| now <= running.deadline)?;
        let from = NodeName::new(response.from).ok()?;
        let replies = match response.payload {
            Some(_) => &mut running.responses,
            None if running.wants_acks => &mut running.acks,
            None => return None,
        };
        if replies.len() >= running.max_replies || !replies.insert(from.clone()) {
            return None;
        }
        Some(match response.payload {
            Some(payload) => Event::QueryResponse {
                query,
                from,
                payload: Bytes::copy_from_slice(payload),
            },
            None => Event::QueryAck { query, from },
        })
    }

    /// Time at which the next query finishes.
    pub(super) fn due(&self) -> Option<Instant> {
        self.0.values().map(|running| running.deadline).min()
    }

    /// Removes the queries whose timeout has passed.
    pub(super) fn finish(&mut self, now: Instant) -> Vec<Event> {
        let mut finished = Vec::new();
        self.0.retain(|query, running| {
            let is_running = running.deadline > now;
            if !is_running {
                let (acks, responses) = (running.acks.len(), running.responses.len());
                finished.push(Event::QueryFinished {
                    query: *query,
                    acks,
                    responses,
                });
            }
            is_running
        });
        finished
    }
}

pub(super) const MAX_RUNNING_QUERIES: usize = 64;
pub(super) const MAX_TIMEOUT: Duration = Duration::from_secs(3600);
const MAX_RELAY: u8 = 8;
