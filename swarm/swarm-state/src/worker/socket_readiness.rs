//! Infers a member's readiness from its sockets, for runtimes that do not report health.
//!
//! A service does not have to declare its ports, so we go by what the other members do. A member is
//! considered listening if it has at least one open port and lacks none of these:
//!
//! | port | the member is held back |
//! |---|---|
//! | all other listening members have it, and it is published or the member has closed it | until it is open |
//! | all other listening members have it | for 30 s after its first port, since a new version may not need it |
//! | any published port, if none of them is open | for 30 s after its first port; without a limit if it has closed one |
//!
//! If no other member is serving, there is no point in holding this one back, so it receives
//! connections anyway. That also covers sandboxes whose sockets the host cannot see.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::object::{TaskPort, UNPUBLISHED_PORT_TIMEOUT};
use crate::spec::{PortConfig, Protocol};

/// Decides whether one member receives connections.
#[derive(Debug)]
pub struct SocketReadiness {
    /// The member's open ports when it was last considered listening.
    accepted: BTreeSet<TaskPort>,
    /// The ports that the member has had at any time while listening.
    served: BTreeSet<TaskPort>,
    is_listening: bool,
    /// When to stop waiting for ports that the member has never had. `None` while it has no open port.
    wait_end: Option<Instant>,
    /// Until then, the node may not have received the records of the other members.
    records_due: Instant,
    /// The member started under a previous daemon, so it has already had time to open its ports.
    is_adopted: bool,
}

/// What a node knows about the other tasks and attachments of a service.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct OtherMembers {
    /// Whether the managers have assigned any.
    pub exist: bool,
    /// Whether one of them is really serving, rather than receiving connections only because no member
    /// listens.
    pub serve: bool,
    /// The ports of those that serve, as far as they are known.
    pub ports: Vec<BTreeSet<TaskPort>>,
}

impl SocketReadiness {
    /// Starts to follow a new member, or one that a previous daemon has connected.
    pub fn new(now: Instant, is_adopted: bool) -> Self {
        Self {
            accepted: BTreeSet::new(),
            served: BTreeSet::new(),
            is_listening: false,
            wait_end: None,
            records_due: if is_adopted { now } else { now + RECORDS_TIME },
            is_adopted,
        }
    }

    /// Returns whether the member should receive connections, given its `open` ports and its service's
    /// `published` ones. Call this regularly. `others` is evaluated only when needed.
    pub fn update(
        &mut self,
        now: Instant,
        mut open: BTreeSet<TaskPort>,
        published: &[PortConfig],
        others: impl FnOnce() -> OtherMembers,
    ) -> bool {
        // Ignore SCTP, whose sockets nodes cannot see, and ephemeral UDP ports, which probably belong
        // to clients.
        let mut targets: BTreeSet<TaskPort> = published.iter().map(TaskPort::target_of).collect();
        targets.retain(|port| port.protocol != Protocol::Sctp);
        open.retain(|socket| {
            socket.protocol != Protocol::Udp || !socket.is_ephemeral() || targets.contains(socket)
        });

        let is_adopted = std::mem::take(&mut self.is_adopted);
        if open.is_empty() {
            self.wait_end = None;
        } else if is_adopted {
            self.wait_end = Some(now);
        } else {
            self.wait_end.get_or_insert(now + UNPUBLISHED_PORT_TIMEOUT);
        }

        // A member is taken out by its own sockets, or by members that have all of its ports and more.
        // So two members never take each other out.
        let may_lack_ports = !open.is_superset(&self.served)
            || !open.is_superset(&targets)
            || self.wait_end.is_some_and(|end| now < end);
        let mut known_others = None;
        if !self.is_listening || !open.is_superset(&self.accepted) {
            let others = known_others.insert(others());
            self.is_listening = self.has_expected_ports(now, &open, &targets, others);
        } else if may_lack_ports {
            let others = known_others.insert(others());
            if !others.ports.is_empty() && others.ports.iter().all(|port| port.is_superset(&open)) {
                self.is_listening = self.has_expected_ports(now, &open, &targets, others);
            }
        }

        if self.is_listening {
            if self.served.len() > MAX_SERVED_PORTS {
                self.served.clear();
            }
            self.served.extend(&open);
            self.accepted = open;
            return true;
        }

        let others = known_others.unwrap_or_default();
        let may_serve_unseen = others.exist && now < self.records_due;
        !others.serve && !may_serve_unseen
    }

    /// The ports of the member; `None` if it does not listen on those of its service.
    pub fn ports(&self) -> Option<&BTreeSet<TaskPort>> {
        self.is_listening.then_some(&self.accepted)
    }

    fn has_expected_ports(
        &self,
        now: Instant,
        open: &BTreeSet<TaskPort>,
        targets: &BTreeSet<TaskPort>,
        others: &OtherMembers,
    ) -> bool {
        let Some(wait_end) = self.wait_end else {
            return false;
        };
        let is_starting = now < wait_end;

        // The program may have opened only a port for metrics so far, or have left only a sidecar.
        if !targets.is_empty()
            && open.is_disjoint(targets)
            && (is_starting || !self.served.is_disjoint(targets))
        {
            return false;
        }

        others
            .ports
            .first()
            .into_iter()
            .flatten()
            .filter(|port| others.ports.iter().all(|ports| ports.contains(port)))
            .all(|port| {
                if targets.contains(port) || self.served.contains(port) {
                    open.contains(port)
                } else {
                    !is_starting || port.is_among(open)
                }
            })
    }
}

/// How long gossip may take to deliver the records of a network that this node has just joined.
const RECORDS_TIME: Duration = Duration::from_secs(2);
/// Limits the memory for a program that keeps opening new ports, such as an FTP server.
const MAX_SERVED_PORTS: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    /// The second, the member's ports, those of each other serving member, and whether it serves.
    type Step<'a> = (u64, &'a [u16], &'a [&'a [u16]], bool);

    #[test]
    fn a_member_serves_while_it_has_the_ports_of_the_others() {
        let others: &[&[u16]] = &[&[80, 9100, 7001], &[80, 9100]];
        let steps: &[Step<'_>] = &[
            (0, &[], others, false),
            (100, &[], others, false),
            (101, &[9100], others, false),
            (102, &[80, 9100, 7001], others, true),
            (103, &[80, 9100], others, true),
            (104, &[9100], others, false),
            (999, &[9100], others, false),
            (999, &[80, 9100], others, true),
        ];
        run(&[], false, steps);
    }

    #[test]
    fn a_new_version_may_drop_a_port_unless_it_is_published() {
        let others: &[&[u16]] = &[&[80]];
        let early = (0, &[81][..], others, false);
        run(&[], false, &[early, (30, &[81], others, true)]);
        run(&[80], false, &[early, (30, &[81], others, false)]);
        run(&[80, 443], false, &[(0, &[80], others, true)]);
    }

    #[test]
    fn a_member_that_does_not_listen_serves_only_without_others() {
        let steps: &[Step<'_>] = &[
            (0, &[], &[], false),
            (2, &[], &[], true),
            (3, &[], &[&[80]], false),
            (4, &[], &[], true),
        ];
        run(&[80], false, steps);
    }

    #[test]
    fn a_member_with_only_a_side_port_gives_way_to_one_that_has_more() {
        let complete: &[&[u16]] = &[&[80, 9100]];
        let program_dies: &[Step<'_>] = &[
            (0, &[80, 9100], &[], true),
            (100, &[9100], &[], true),
            (200, &[9100], complete, false),
        ];
        run(&[], false, program_dies);

        let both_start: &[Step<'_>] = &[
            (0, &[9100], &[&[9100]], true),
            (1, &[9100], complete, false),
            (2, &[80, 9100], complete, true),
        ];
        run(&[], false, both_start);
    }

    #[test]
    fn an_adopted_member_does_not_wait_again() {
        run(&[], true, &[(0, &[81], &[&[80]], true)]);
        run(&[], true, &[(0, &[], &[], true)]);
    }

    #[expect(clippy::disallowed_methods, reason = "the origin of virtual time")]
    #[track_caller]
    fn run(published: &[u16], is_adopted: bool, steps: &[Step<'_>]) {
        let start = Instant::now();
        let mut member = SocketReadiness::new(start, is_adopted);
        let published: Vec<PortConfig> = published
            .iter()
            .map(|&target_port| PortConfig {
                target_port,
                ..PortConfig::default()
            })
            .collect();

        for &(second, open, others, serves) in steps {
            let now = start + Duration::from_secs(second);
            let result = member.update(now, tcp(open), &published, || OtherMembers {
                exist: true,
                serve: !others.is_empty(),
                ports: others.iter().map(|ports| tcp(ports)).collect(),
            });
            assert_eq!(result, serves, "at {second} s with {open:?}");
        }
    }

    fn tcp(ports: &[u16]) -> BTreeSet<TaskPort> {
        ports.iter().copied().map(TaskPort::tcp).collect()
    }
}
