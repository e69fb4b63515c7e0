//! The worker's side of a session, without a network.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use swarm_state::object::{TaskState, TaskStatus};
use swarm_state::worker::{GossipMember, Report, Reports, WorkerInput, WorkerSession};
use swarm_state::{Assignment, NodeId, TaskId, assignment};

use crate::support::World;

#[test]
fn managers_are_tried_in_turn_until_one_names_the_leader() {
    let mut test = SessionTest::new(3);
    assert_eq!(test.dial(), Some(addr(0)));
    test.handle(WorkerInput::Closed);
    assert_eq!(test.dial(), None);
    test.now += Duration::from_millis(200);
    assert_eq!(test.dial(), Some(addr(1)));
    test.handle(WorkerInput::Redirected(Some(addr(2))));
    assert_eq!(test.dial(), Some(addr(2)), "at once");
    test.handle(WorkerInput::Redirected(Some(addr(2))));
    assert_eq!(test.dial(), None, "it names itself and does not lead");
    test.now += Duration::from_millis(200);
    assert_eq!(test.dial(), Some(addr(2)), "it is its turn");
    test.handle(WorkerInput::Removed);
    assert_eq!((test.session.poll_timeout(), test.dial()), (None, None));
}

#[test]
fn a_session_gets_all_task_states_once_and_heartbeats_until_it_is_silent_for_3_s() {
    let mut test = SessionTest::new(1);
    let task = TaskId::from_random([1; 16]);
    let status = |state| TaskStatus {
        state,
        ..TaskStatus::default()
    };
    test.tasks.insert(task, status(TaskState::Running));
    for _ in 0..2 {
        assert_eq!(test.dial(), Some(addr(0)));
        assert_eq!(test.reports(), [], "there is no connection yet");
        test.handle(WorkerInput::Connected);
        let reports = test.reports();
        assert!(
            matches!(&reports[..], [Report::Register(None), Report::Statuses(all), Report::Released(7)] if all.len() == 1),
            "{reports:?}"
        );
        test.now += Duration::from_secs(1);
        assert_eq!(test.reports(), [Report::Heartbeat]);
        test.now += Duration::from_millis(1999);
        assert_eq!(test.reports(), [Report::Heartbeat]);
        test.now += Duration::from_millis(1);
        assert_eq!((test.reports(), test.session.manager()), (vec![], None));
        test.now += Duration::from_millis(200);
    }
    test.dial();
    test.handle(WorkerInput::Connected);
    test.reports();
    test.tasks.insert(task, status(TaskState::Complete));
    assert!(matches!(&test.reports()[..], [Report::Statuses(changed)] if changed.len() == 1));
}

#[test]
fn a_manager_that_has_failed_or_moved_is_left_at_once() {
    let mut test = SessionTest::new(2);
    let managers = test.assignment.managers.clone();
    let member = |manager: usize, host: usize, is_up| GossipMember {
        node: managers[manager].0,
        addr: addr(host).ip(),
        is_up,
        is_suspected: false,
        has_left: false,
    };
    assert_eq!(test.dial(), Some(addr(0)));
    test.session
        .set_members(test.now, [member(0, 0, false), member(1, 1, true)]);
    test.now += Duration::from_millis(200);
    assert_eq!(test.dial(), Some(addr(1)));
    test.session
        .set_members(test.now, [member(0, 0, false), member(1, 8, true)]);
    test.now += Duration::from_millis(200);
    assert_eq!(
        test.dial(),
        Some(addr(8)),
        "the assignment has its former address"
    );
    test.session
        .set_members(test.now, [member(0, 0, false), member(1, 8, false)]);
    let all_dead = [member(0, 0, false), member(1, 1, false)];
    test.session.set_members(test.now, all_dead);
    test.now += Duration::from_millis(200);
    let last = test.dial().unwrap();
    test.session.set_members(test.now, all_dead);
    assert_eq!(
        test.session.manager(),
        Some(last),
        "no manager is better according to the gossip"
    );
}

#[test]
fn a_manager_that_refutes_its_death_is_tried_again_before_the_others() {
    let mut test = SessionTest::new(4);
    let node = test.assignment.managers[0].0;
    assert_eq!(test.dial(), Some(addr(0)));
    test.handle(WorkerInput::Connected);
    test.handle(WorkerInput::Received);

    for is_up in [false, true] {
        let member = GossipMember {
            node,
            addr: addr(0).ip(),
            is_up,
            is_suspected: false,
            has_left: false,
        };
        test.session.set_members(test.now, [member]);
    }

    for manager in [0, 1, 2] {
        test.now += Duration::from_millis(200);
        assert_eq!(test.dial(), Some(addr(manager)));
        test.handle(WorkerInput::Closed);
    }
}

#[test]
fn the_leader_is_found_after_two_managers_have_swapped_their_addresses() {
    let mut test = SessionTest::new(2);
    let swapped = [(0, 1), (1, 0)].map(|(manager, host): (usize, usize)| GossipMember {
        node: test.assignment.managers[manager].0,
        addr: addr(host).ip(),
        is_up: true,
        is_suspected: false,
        has_left: false,
    });
    test.session.set_members(test.now, swapped);

    assert_eq!(test.dial(), Some(addr(1)));
    test.handle(WorkerInput::Redirected(Some(addr(0))));
    assert_eq!(test.dial(), Some(addr(0)));

    test.session.set_members(test.now, swapped);
    assert_eq!(test.session.manager(), Some(addr(0)));
}

#[test]
fn a_follower_relays_the_session_if_the_leader_that_it_names_cannot_be_reached() {
    let mut test = SessionTest::new(3);
    assert_eq!(test.dial(), Some(addr(0)));
    test.handle(WorkerInput::Redirected(Some(addr(2))));
    assert_eq!(
        (test.dial(), test.session.is_relayed()),
        (Some(addr(2)), false)
    );

    test.handle(WorkerInput::Closed);
    assert_eq!(
        (test.dial(), test.session.is_relayed()),
        (Some(addr(0)), true)
    );
}

#[test]
fn a_leader_that_has_fallen_silent_is_not_dialled_again_unless_this_node_was_paused() {
    for was_paused in [false, true] {
        let mut test = SessionTest::new(2);
        test.dial();
        test.handle(WorkerInput::Connected);
        test.handle(WorkerInput::Received);
        for _ in 0..6 {
            if !was_paused {
                test.reports();
            }
            test.now += Duration::from_millis(500);
        }
        assert_eq!(test.dial(), None);

        test.now += Duration::from_millis(200);
        assert_eq!(test.dial(), Some(addr(1)));
        test.handle(WorkerInput::Redirected(Some(addr(0))));
        test.dial();
        assert_eq!(test.session.is_relayed(), !was_paused);
    }
}

#[test]
fn all_managers_are_tried_although_a_silent_one_is_known_twice() {
    let mut test = SessionTest::new(1);
    let known = vec![addr(0), addr(1), addr(0), addr(2)];
    test.session = WorkerSession::new(test.now, known.clone(), None);

    for manager in known {
        assert_eq!(test.dial(), Some(manager));
        test.handle(WorkerInput::Connected);
        for _ in 0..8 {
            test.now += Duration::from_millis(500);
            test.reports();
        }
    }
}

#[test]
fn all_managers_are_tried_before_other_nodes_after_each_loss_of_the_leader() {
    let mut test = SessionTest::new(5);
    test.assignment.nodes[0].addr = Some(addr(9).ip());
    test.session.set_assignment(&test.assignment);

    for _ in 0..2 {
        for manager in 0..5 {
            assert_eq!(test.dial(), Some(addr(manager)));
            if manager == 4 {
                test.handle(WorkerInput::Connected);
                test.handle(WorkerInput::Received);
            }
            test.handle(WorkerInput::Closed);
            test.now += Duration::from_secs(2);
        }
    }
}

struct SessionTest {
    session: WorkerSession,
    assignment: Assignment,
    now: Instant,
    tasks: BTreeMap<TaskId, TaskStatus>,
}

impl SessionTest {
    /// The session of a node that knows these managers from its last assignment.
    fn new(managers: usize) -> Self {
        let (world, now) = (World::new(1), Instant::now());
        let mut assignment = assignment(&world.state, world.nodes[0]).unwrap();
        let ids = (0..managers).map(|i| NodeId::from_random([u8::try_from(i).unwrap(); 16]));
        assignment.managers = ids.enumerate().map(|(i, id)| (id, addr(i))).collect();
        let session = WorkerSession::new(now, Vec::new(), Some(&assignment));
        Self {
            session,
            assignment,
            now,
            tasks: BTreeMap::new(),
        }
    }

    fn dial(&mut self) -> Option<SocketAddr> {
        self.session.poll_dial(self.now)
    }

    fn handle(&mut self, input: WorkerInput) {
        self.session.handle_input(self.now, input);
    }

    fn reports(&mut self) -> Vec<Report> {
        let reports = Reports {
            tasks: &self.tasks,
            release_seq: 7,
            routes: None,
        };
        std::iter::from_fn(|| self.session.poll_report(self.now, &reports)).collect()
    }
}

fn addr(host: usize) -> SocketAddr {
    SocketAddr::new(
        IpAddr::from([10, 0, 0, u8::try_from(host + 1).unwrap()]),
        2377,
    )
}
