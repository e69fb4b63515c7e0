//! Makes calls about the same thing take effect in the order in which they were made.
//!
//! A cancelled call still runs to completion. Without this order, a removal could overtake a cancelled creation,
//! and report success for an object that appears a moment later.

use std::{collections::BTreeMap, sync::Arc};

use swarm_io::{Lock, Publisher, Subscriber};
use swarm_state::NodeId;
use tokio_util::sync::CancellationToken;

/// What a call changes. It waits only for the earlier calls whose subjects overlap with its own.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Subject {
    /// The node's membership.
    Membership,
    /// The same, by creating or joining a swarm. Until that ends, other calls say "try again".
    Entry,
    /// The attachments of one owner.
    Owner(String),
    Network(Name),
    /// A service needs its networks, and keeps them from being removed.
    Service {
        name: Name,
        networks: Vec<Name>,
    },
    Peer(NodeId),
    /// The cluster's settings and join tokens.
    Cluster,
}

/// The name of a network or service, whether a call has given that or the id.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Name {
    Known(String),
    /// It could be any.
    Unknown,
}

/// The calls that are running or waiting.
#[derive(Debug, Default)]
pub(crate) struct CallOrder(Arc<Shared>);

/// A call's place in the order. Dropping it lets the next call begin.
#[derive(Debug)]
pub(crate) struct Turn {
    shared: Arc<Shared>,
    ticket: u64,
    /// The ends of the calls that this one waits for.
    earlier: Vec<CancellationToken>,
}

#[derive(Debug, Default)]
struct Shared {
    calls: Lock<BTreeMap<u64, Call>>,
    entry_ended: Publisher<()>,
}

#[derive(Debug)]
struct Call {
    subject: Subject,
    ended: CancellationToken,
}

impl Subject {
    fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Membership | Self::Entry, Self::Membership | Self::Entry) => true,
            (Self::Network(one), Self::Network(other))
            | (Self::Service { name: one, .. }, Self::Service { name: other, .. }) => {
                one.may_be(other)
            }
            (Self::Network(network), Self::Service { networks, .. })
            | (Self::Service { networks, .. }, Self::Network(network)) => {
                networks.iter().any(|used| used.may_be(network))
            }
            _ => self == other,
        }
    }
}

impl From<Option<String>> for Name {
    fn from(name: Option<String>) -> Self {
        name.map_or(Self::Unknown, Self::Known)
    }
}

impl Name {
    fn may_be(&self, other: &Self) -> bool {
        self == other || *self == Self::Unknown || *other == Self::Unknown
    }
}

impl CallOrder {
    /// Do this before spawning a task for the call, because tasks start in any order.
    pub(crate) fn enqueue(&self, subject: Subject) -> Turn {
        let mut calls = self.0.calls.lock();
        let earlier = calls
            .values()
            .filter(|call| call.subject.overlaps(&subject))
            .map(|call| call.ended.clone())
            .collect();

        let ticket = calls.last_key_value().map_or(0, |(last, _)| last + 1);
        let ended = CancellationToken::new();
        calls.insert(ticket, Call { subject, ended });

        Turn {
            shared: Arc::clone(&self.0),
            ticket,
            earlier,
        }
    }

    /// Whether a call with [`Subject::Entry`] is running or waiting.
    pub(super) fn has_entry(&self) -> bool {
        let calls = self.0.calls.lock();
        calls.values().any(|call| call.subject == Subject::Entry)
    }

    /// Changes whenever such a call ends.
    pub(super) fn watch_entries(&self) -> Subscriber<()> {
        self.0.entry_ended.subscribe()
    }
}

impl Turn {
    /// Waits until all earlier calls about the same thing have finished.
    pub(crate) async fn wait(&self) {
        for ended in &self.earlier {
            ended.cancelled().await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let call = self.shared.calls.lock().remove(&self.ticket);
        let call = call.expect("it has this ticket");
        call.ended.cancel();
        if call.subject == Subject::Entry {
            self.shared.entry_ended.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_call_waits_for_all_earlier_calls_of_its_owner_and_for_no_others() {
        let order = CallOrder::default();
        let enqueue = |owner: &str| order.enqueue(Subject::Owner(owner.to_owned()));
        let [first, second, third] = ["a"; 3].map(enqueue);
        assert!(enqueue("b").wait().now_or_never().is_some());

        drop(second);
        assert!(third.wait().now_or_never().is_none());

        drop(first);
        assert!(third.wait().now_or_never().is_some());
    }

    #[test]
    fn networks_and_services_wait_only_for_what_may_be_the_same_or_depends_on_them() {
        let name = |name: &str| Name::Known(name.to_owned());
        let network = |network| Subject::Network(name(network));
        let service = |service, network| Subject::Service {
            name: name(service),
            networks: vec![name(network)],
        };

        for (one, other, has_to_wait) in [
            (network("a"), network("a"), true),
            (network("a"), network("b"), false),
            (network("a"), Subject::Network(Name::Unknown), true),
            (network("a"), service("web", "a"), true),
            (network("a"), service("a", "b"), false),
            (network("a"), Subject::Owner("a".to_owned()), false),
            (service("web", "a"), service("web", "b"), true),
            (service("web", "a"), service("db", "a"), false),
            (Subject::Entry, Subject::Membership, true),
        ] {
            for (earlier, later) in [(&one, &other), (&other, &one)] {
                let order = CallOrder::default();
                let _running = order.enqueue(earlier.clone());
                let has_waited = order.enqueue(later.clone()).wait().now_or_never().is_none();
                assert_eq!(has_waited, has_to_wait, "{later:?} after {earlier:?}");
            }
        }
    }
}
