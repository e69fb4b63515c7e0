//! Two hosts claim one node, or a node has moved.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use swarm_state::NodeId;
use swarm_state::leader::{Admission, Claim, Input, Leader, Move, SessionId};

use crate::support::World;

#[test]
fn a_clone_is_refused_while_the_original_sends_heartbeats() {
    let mut test = AdmissionTest::new();
    let original = test.open(test.original());
    assert_eq!(
        test.decide(test.moved(), Some(original)),
        test.duplicate_of(test.original())
    );
}

#[test]
fn a_clone_that_finds_a_new_leader_first_does_not_get_the_session() {
    let mut test = AdmissionTest::new();
    assert_eq!(test.admit(test.moved()), Admission::Undecided);

    let original = test.open(test.original());
    assert_eq!(
        test.decide(test.moved(), Some(original)),
        test.duplicate_of(test.original())
    );
}

#[test]
fn an_original_that_returns_takes_its_identity_back() {
    let mut test = AdmissionTest::new();
    assert_eq!(test.decide(test.moved(), None), Admission::Admitted);
    test.open(test.moved());

    let original = test.open(test.original());
    assert_eq!(
        test.decide(test.moved(), Some(original)),
        test.duplicate_of(test.original())
    );
}

#[test]
fn a_clone_at_the_former_address_of_the_original_is_refused() {
    let mut test = AdmissionTest::new();
    test.decide(test.moved(), None);
    let original = test.open(test.moved());

    let clone = Claim {
        moved: Some(Move {
            from: test.moved().addr,
            while_running: false,
        }),
        ..test.original()
    };
    assert_eq!(
        test.decide(clone, Some(original)),
        test.duplicate_of(test.moved())
    );
}

#[test]
fn a_node_that_has_moved_is_admitted_although_its_last_message_arrives_late() {
    let mut test = AdmissionTest::new();
    let former = test.open(test.original());
    assert_eq!(test.admit(test.moved()), Admission::Undecided);

    test.now += Duration::from_millis(500);
    test.leader.handle_input(test.now, Input::Message(former));
    assert_eq!(test.admit(test.moved()), Admission::Undecided);
    test.leader.handle_input(test.now, Input::Closed(former));
    assert_eq!(test.decide(test.moved(), None), Admission::Admitted);
}

#[test]
fn a_restart_and_a_move_of_a_running_daemon_do_not_wait() {
    let mut test = AdmissionTest::new();
    test.open(test.original());
    test.open(test.original());

    let mut claim = test.moved();
    claim.moved.as_mut().unwrap().while_running = true;
    assert_eq!(test.admit(claim), Admission::Admitted);
}

struct AdmissionTest {
    world: World,
    leader: Leader,
    node: NodeId,
    now: Instant,
}

impl AdmissionTest {
    /// A leader that was just elected, and a ready worker without a session.
    fn new() -> Self {
        let (world, now) = (World::new(2), Instant::now());
        let mut leader = Leader::new(world.nodes[0], now);
        leader.lead(now, 1);
        Self {
            node: world.nodes[1],
            world,
            leader,
            now,
        }
    }

    fn original(&self) -> Claim {
        Claim {
            node: self.node,
            addr: self
                .world
                .state
                .node(self.node)
                .unwrap()
                .status
                .addr
                .unwrap(),
            moved: None,
        }
    }

    /// A daemon that has started with the data directory of the original at another address.
    fn moved(&self) -> Claim {
        Claim {
            node: self.node,
            addr: IpAddr::from([203, 0, 113, 9]),
            moved: Some(Move {
                from: self.original().addr,
                while_running: false,
            }),
        }
    }

    fn duplicate_of(&self, claim: Claim) -> Admission {
        assert_eq!(claim.node, self.node);
        Admission::Duplicate {
            original: claim.addr,
        }
    }

    fn admit(&mut self, claim: Claim) -> Admission {
        self.leader.admit(self.now, claim, &self.world.state)
    }

    fn open(&mut self, claim: Claim) -> SessionId {
        assert_eq!(self.admit(claim), Admission::Admitted);
        self.leader.open_session(self.now, self.node)
    }

    /// Repeats a claim for at most 4 s, while heartbeats arrive in the session `alive`.
    fn decide(&mut self, claim: Claim, alive: Option<SessionId>) -> Admission {
        for _ in 0..20 {
            let admission = self.admit(claim);
            if admission != Admission::Undecided {
                return admission;
            }

            self.now += Duration::from_millis(200);
            if let Some(session) = alive {
                self.leader.handle_input(self.now, Input::Message(session));
            }
        }
        Admission::Undecided
    }
}
