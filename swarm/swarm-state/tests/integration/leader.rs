//! The decisions of the leader, without a network.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use swarm_state::spec::{Availability, NodeRole, NodeSpec, NodeState};
use swarm_state::{
    Assignment, NewNode, NodeId, Operation, PlanStep, ReplyValue, TaskId, Timestamp,
};
use swarm_state::{
    leader::{Admission, Claim, Input, Leader, Output, SessionId, SessionOutput},
    worker::{AbsentMembers, PeerState},
};

use crate::support::{World, web};

#[test]
fn a_dead_node_is_suspected_after_1500_ms_without_a_message_and_down_4_s_later() {
    let mut test = LeaderTest::new(2);
    let node = test.world.nodes[1];
    let session = test.open_session(node);
    assert!(test.sent(session).0.is_some());
    test.absent.set_state(node, PeerState::Silent);
    test.run(1400);
    assert_eq!(test.down(), []);
    test.handle(Input::Message(session));
    test.run(1500);
    assert!(!test.world.state.node(node).unwrap().status.is_suspected);
    test.run(200);
    assert!(test.world.state.node(node).unwrap().status.is_suspected);
    test.run(3800);
    assert_eq!(test.down(), []);
    test.run(200);
    assert_eq!(test.down(), [(node, "heartbeat failure".to_owned())]);
    assert!(
        matches!(test.poll_session(session), SessionOutput::Close),
        "a new session makes the node ready"
    );
    test.open_session(node);
    assert_eq!(test.down(), []);
}

#[test]
fn a_silent_node_is_down_after_15_s_although_the_gossip_sees_it() {
    let mut test = LeaderTest::new(3);
    let (node, without_session) = (test.world.nodes[1], test.world.nodes[2]);
    test.open_session(node);
    test.run(14_900);
    assert_eq!(test.down(), []);
    test.run(200);

    // The second message makes exclusive tasks wait longer, as after an election in Docker.
    let mut expected = [
        (node, "heartbeat failure"),
        (without_session, AFTER_ELECTION),
    ];
    expected.sort_unstable();
    assert_eq!(
        test.down(),
        expected.map(|(id, message)| (id, message.to_owned()))
    );
}

#[test]
fn a_replica_waits_for_its_volume_after_the_whole_swarm_was_switched_off() {
    let mut test = LeaderTest::new(2);
    let [manager, worker] = [0, 1].map(|number| test.world.nodes[number]);
    test.world.set_availability(manager, Availability::Pause);
    let mounts = serde_json::json!([{"Type": "volume", "Source": "data"}]);
    let service = test.world.create_service(serde_json::json!({
        "Name": "db", "TaskTemplate": {"ContainerSpec": {"Image": "hello", "Mounts": mounts}},
    }));
    test.world.settle();
    test.world.set_availability(manager, Availability::Active);

    test.world
        .describe(worker, |node| node.is_shutting_down = true);
    test.world.settle();
    test.world.set_node(worker, NodeState::Down);
    test.world.now = test.world.now.plus(Duration::from_secs(1200));

    // The manager is the first to boot.
    for (millis, expected) in [(299_000, 0), (2000, 1)] {
        test.run(millis);
        let moved = test
            .world
            .state
            .tasks_of(service)
            .filter(|task| task.node_id == Some(manager));
        assert_eq!(moved.count(), expected);
    }
}

#[test]
fn the_heartbeat_period_determines_when_a_silent_node_is_down() {
    for (seconds, is_dead, millis) in [(2, false, 6000), (20, false, 60_000), (20, true, 60_000)] {
        let mut test = LeaderTest::new(2);
        test.set_heartbeat_period(seconds);
        test.open_session(test.world.nodes[1]);
        if is_dead {
            test.absent
                .set_state(test.world.nodes[1], PeerState::Silent);
        }
        test.run(millis - 100);
        assert_eq!(test.down(), [], "{seconds} s");
        test.run(200);
        assert_eq!(test.down().len(), 1, "{seconds} s");
    }
}

#[test]
fn a_suspicion_ends_only_when_the_node_has_reported_its_tasks() {
    let mut test = LeaderTest::new(2);
    let node = test.world.nodes[1];
    test.world.create_service(web("web", 2, 8080, &[]));
    test.world.settle();
    let session = test.open_session(node);
    test.handle(Input::TasksReported(session));
    test.absent.set_state(node, PeerState::Silent);
    test.run(2000);

    // A new leader knows nothing against the node.
    test.absent.set_state(node, PeerState::Up);
    test.leader.lead(test.now, 2);
    test.run(3000);
    assert!(test.world.state.node(node).unwrap().status.is_suspected);

    let session = test.open_session(node);
    test.run(3000);
    assert!(test.world.state.node(node).unwrap().status.is_suspected);

    test.handle(Input::Message(session));
    test.handle(Input::TasksReported(session));
    test.run(2200);
    assert!(!test.world.state.node(node).unwrap().status.is_suspected);
    assert_eq!(test.down(), []);
}

#[test]
fn a_slow_node_keeps_its_time_to_reconnect_when_its_link_recovers() {
    let mut test = LeaderTest::new(2);
    let node = test.world.nodes[1];
    test.open_session(node);
    test.absent.slow.insert(node, Duration::from_secs(1));
    test.run(20_000);
    test.absent.slow.clear();
    test.run(14_900);
    assert_eq!(test.down(), []);
    test.run(200);
    assert_eq!(test.down().len(), 1);
}

#[test]
fn failed_proposals_do_not_extend_the_time_of_silent_nodes() {
    let mut test = LeaderTest::new(2);
    test.open_session(test.world.nodes[1]);
    for _ in 0..4 {
        test.run(4000);
        test.leader.lead(test.now, 1);
    }
    assert_eq!(
        test.down(),
        [(test.world.nodes[1], "heartbeat failure".to_owned())]
    );
}

#[test]
fn a_member_that_the_state_does_not_list_is_removed_unless_it_should_be_a_manager() {
    let mut test = LeaderTest::new(3);
    let [worker, promoted] = [1, 2].map(|number| test.world.nodes[number]);
    let removed = NodeId::from_random([0xee; 16]);

    let node = test.world.state.node(promoted).unwrap();
    let promotion = Operation::UpdateNode {
        id: promoted,
        version: node.meta.version,
        spec: NodeSpec {
            role: NodeRole::Manager,
            ..node.spec.clone()
        },
    };
    test.world.ok(promotion);

    test.handle(Input::RaftMembers([worker, promoted, removed].into()));
    test.run(1000);

    test.removals.sort();
    assert_eq!(test.removals, [worker.min(removed), worker.max(removed)]);
}

#[test]
fn a_pause_of_the_leader_is_no_silence_of_the_nodes() {
    let mut test = LeaderTest::new(2);
    test.open_session(test.world.nodes[1]);
    test.run(1000);
    test.now += Duration::from_secs(60);
    test.run(14_900);
    assert_eq!(test.down(), []);
    test.run(200);
    assert_eq!(test.down().len(), 1, "it is silent since then");
}

#[test]
fn a_node_that_restarts_stays_ready_for_15_s() {
    let mut test = LeaderTest::new(2);
    let node = test.world.nodes[1];
    let session = test.open_session(node);
    test.handle(Input::Restarting(session));
    test.handle(Input::Closed(session));
    test.set_heartbeat_period(1);
    test.run(14_900);
    assert_eq!(test.down(), []);
    assert!(
        test.lost_connections.is_empty(),
        "the restart was announced"
    );
    test.run(200);
    assert_eq!(test.down().len(), 1);
}

#[test]
fn a_new_leader_waits_for_a_restart_that_was_announced_to_another_one() {
    let mut test = LeaderTest::new(2);
    test.set_heartbeat_period(1);
    test.absent.set_state(test.world.nodes[1], PeerState::Away);
    test.run(14_900);
    assert_eq!(test.down(), []);
    test.run(200);
    assert_eq!(test.down().len(), 1);
}

#[test]
fn an_old_announcement_of_a_restart_does_not_count_in_a_later_term() {
    let mut test = LeaderTest::new(2);
    let node = test.world.nodes[1];
    let session = test.open_session(node);
    test.handle(Input::Restarting(session));
    test.handle(Input::Closed(session));
    test.now += Duration::from_secs(60);
    test.leader.lead(test.now, 3);
    test.absent.set_state(node, PeerState::Silent);
    test.run(6000);
    assert_eq!(test.down().len(), 1);
}

#[test]
fn a_node_that_leaves_is_down_when_its_session_ends() {
    let mut test = LeaderTest::new(2);
    let node = test.world.nodes[1];
    let session = test.open_session(node);
    test.absent.set_state(node, PeerState::Left);
    test.run(1000);
    assert_eq!(test.down(), []);
    test.handle(Input::Closed(session));
    test.run(100);
    assert_eq!(test.down(), [(node, "the node has left".to_owned())]);
}

#[test]
fn a_lost_connection_is_reported_to_the_gossip() {
    let mut test = LeaderTest::new(2);
    let node = test.world.nodes[1];
    let session = test.open_session(node);
    test.run(300);
    assert!(test.lost_connections.is_empty());
    test.handle(Input::Closed(session));
    test.run(100);
    assert_eq!(test.lost_connections, [node]);
    test.run(2000);
    assert_eq!(test.lost_connections, [node], "once for each session");

    let session = test.open_session(node);
    test.handle(Input::Closed(session));
    test.run(100);
    assert_eq!(test.lost_connections, [node, node]);
    assert_eq!(test.down(), []);
}

#[test]
fn skipped_steps_are_proposed_again_after_a_second() {
    let mut test = LeaderTest::new(1);
    test.run(200);
    test.world.create_service(web("web", 2, 0, &[]));
    test.skip_plans = true;
    test.run(900);
    assert_eq!(test.plans.len(), 1, "{:?}", test.plans);
    test.run(200);
    assert_eq!(test.plans.len(), 2);
    assert_eq!(test.plans[1].len(), test.plans[0].len());

    test.world.create_service(web("other", 1, 0, &[]));
    test.skip_plans = false;
    test.run(100);
    assert!(test.plans.len() > 2, "other steps are not delayed");
    let created = test.plans[2]
        .iter()
        .filter(|step| matches!(step, PlanStep::Create(_)));
    assert_eq!(created.count(), 1);
    test.run(1000);
    assert_eq!(test.world.state.tasks().len(), 3);
}

#[test]
fn acknowledgements_are_committed_at_most_once_per_second() {
    let mut test = LeaderTest::new(2);
    let network = test
        .world
        .create_network(r#"{"Name":"apps","Attachable":true}"#);
    let node = test.world.nodes[1];
    let sessions = [test.world.nodes[0], node].map(|node| test.open_session(node));
    let release_address = |test: &mut LeaderTest| {
        let name = format!("c{}", test.world.log.len());
        let request = test.world.attach_request(&name, network);
        let attachment = test.world.attach(node, request).unwrap();
        test.world.detach(attachment.id);
        for session in sessions {
            test.handle(Input::Released {
                session,
                release_seq: u64::MAX,
            });
        }
    };
    release_address(&mut test);
    test.run(100);
    assert_eq!(test.acks, 1);
    release_address(&mut test);
    test.run(800);
    assert_eq!(test.acks, 1);
    test.run(200);
    assert_eq!(test.acks, 2);
}

#[test]
fn a_session_gets_changed_assignments_and_heartbeats() {
    let mut test = LeaderTest::new(2);
    let node = test.world.nodes[1];
    let session = test.open_session(node);
    let (first, heartbeat) = test.sent(session);
    assert!(heartbeat && first.unwrap().tasks.is_empty());
    assert_eq!(test.sent(session), (None, false));
    test.world.create_service(web("web", 2, 0, &[]));
    test.run(100);
    let (changed, heartbeat) = test.sent(session);
    assert!(!heartbeat && changed.unwrap().tasks.len() == 1);
    test.now += Duration::from_millis(900);
    assert_eq!(test.leader.next_heartbeat(session), Some(test.now));
    assert_eq!(test.sent(session), (None, true));

    let replaced_by = test.open_session(node);
    assert!(matches!(test.poll_session(session), SessionOutput::Close));
    assert!(test.sent(replaced_by).0.is_some());
    test.world.set_node(node, NodeState::Down);
    test.world.ok(Operation::RemoveNode {
        id: node,
        force: false,
    });
    assert!(matches!(
        test.poll_session(replaced_by),
        SessionOutput::Removed
    ));
}

#[test]
fn a_demoted_manager_is_removed_from_the_raft_group() {
    let mut test = LeaderTest::new(2);
    let node = test.world.nodes[1];
    let set_role = |test: &mut LeaderTest, role| {
        let known = test.world.state.node(node).unwrap();
        let (version, spec) = (
            known.meta.version,
            NodeSpec {
                role,
                ..known.spec.clone()
            },
        );
        test.world.ok(Operation::UpdateNode {
            id: node,
            version,
            spec,
        });
    };
    set_role(&mut test, NodeRole::Manager);
    test.world.ok(Operation::SetManager {
        node,
        raft_id: 2,
        addr: "192.168.99.101:2377".parse().unwrap(),
    });
    test.run(200);
    assert!(test.removals.is_empty());
    set_role(&mut test, NodeRole::Worker);
    test.run(250);
    assert_eq!(
        test.removals, [node; 3],
        "it is repeated every 100 ms until it succeeds"
    );
}

#[test]
fn demoted_managers_are_removed_in_turn() {
    let mut test = LeaderTest::new(3);
    let mut demoted = [test.world.nodes[1], test.world.nodes[2]];
    demoted.sort();
    for (node, raft_id) in demoted.into_iter().zip(2..) {
        test.world.ok(Operation::SetManager {
            node,
            raft_id,
            addr: format!("192.168.99.{raft_id}:2377").parse().unwrap(),
        });
    }
    test.run(350);
    let [first, second] = demoted;
    assert_eq!(
        test.removals,
        [first, second, first, second],
        "one of them may have to wait for the other"
    );
}

#[test]
fn a_join_is_abandoned_after_a_minute_of_silence() {
    let mut test = LeaderTest::new(2);
    let worker = test.world.begin_join(NodeRole::Worker);
    let manager = test.world.begin_join(NodeRole::Manager);

    for is_removed in [false, true] {
        test.run(40_000);
        test.handle(Input::RaftContact(manager));
        assert_eq!(test.world.state.was_removed(worker), is_removed);
        assert!(!test.world.state.was_removed(manager));
    }

    test.run(61_000);
    let id = test.world.nodes[1];
    test.world.ok(Operation::AbandonJoin { id });
    assert!(test.world.state.was_removed(manager));
    assert_eq!(test.world.state.nodes().len(), 2, "members stay");
}

#[test]
fn the_next_join_of_a_host_replaces_its_failed_one() {
    let mut world = World::new(1);
    let attempts = [7, 8, 7].map(|host| {
        let id = NodeId::from_random(world.bits());
        let mut node = NewNode {
            id,
            role: NodeRole::Worker,
            availability: Default::default(),
            hostname: String::new(),
            addr: Some([192, 0, 2, 1].into()),
            networks: Box::default(),
        };
        node.networks.addresses.push([192, 168, 0, host].into());
        world.ok(Operation::JoinNode { node });
        id
    });
    assert_eq!(
        attempts.map(|id| world.state.was_removed(id)),
        [true, false, false]
    );
}

#[test]
fn time_goes_on_after_the_clock_was_set_back() {
    let mut test = LeaderTest::new(1);
    test.world.now = test.world.now.plus(Duration::from_secs(7200));
    test.world.ok(Operation::Tick {});
    let before = test.world.state.now();
    test.world.now = Timestamp::from_nanos(test.world.now.as_nanos() - 7_200_000_000_000);
    test.run(2000);
    let elapsed = test.world.state.time_at(test.world.now).since(before);
    assert!(elapsed > Duration::from_millis(1500), "{elapsed:?}");
}

#[test]
fn no_node_is_given_up_while_a_crowd_is_still_returning() {
    let mut test = LeaderTest::new(12);
    let nodes = test.world.nodes.clone();

    // One node gets in every 2 s, so the last one has waited for longer than its timeout.
    let mut sessions = Vec::new();
    for &node in &nodes[1..11] {
        test.run(2000);
        let addr = test.world.state.node(node).unwrap().status.addr.unwrap();
        let claim = Claim {
            node,
            addr,
            moved: None,
        };
        let admission = test.leader.admit(test.now, claim, &test.world.state);
        assert_eq!(admission, Admission::Admitted);

        sessions.push(test.open_session(node));
        for &session in &sessions {
            test.handle(Input::Message(session));
        }
        assert_eq!(test.down(), []);
    }

    test.run(5300);
    assert_eq!(test.down(), [(nodes[11], AFTER_ELECTION.to_owned())]);
}

#[test]
fn a_large_swarm_learns_of_a_series_of_joins_in_batches() {
    // From this size on, the interval is a constant 6 s.
    let mut test = LeaderTest::new(210);
    let session = test.open_session(test.world.nodes[1]);
    test.sent(session);

    // The ingress network also grows on the way, which is an update without new nodes.
    let mut known = 210;
    let mut updates = Vec::new();
    for number in 215..245 {
        test.world.add_node(number);
        let count = test
            .sent(session)
            .0
            .map_or(known, |assignment| assignment.nodes.len());
        updates.push(count > known);
        known = count;
        test.run(200);
    }
    assert_eq!(updates[..2], [true, true], "a single join is not delayed");
    assert_eq!(updates.iter().filter(|is_sent| **is_sent).count(), 2);

    test.run(200);
    assert_eq!(test.sent(session).0.unwrap().nodes.len(), 240);
}

#[test]
fn crowded_subnets_double_unless_a_user_has_named_them() {
    let mut test = LeaderTest::new(70);
    test.run(600);
    let ingress = test.world.state.ingress().unwrap().id;
    assert_eq!(test.world.subnet(ingress), "10.0.0.0/23");

    let named = r#"{"Name": "named", "IPAM": {"Config": [{"Subnet": "10.9.0.0/24"}]}}"#;
    let named = test.world.create_network(named);
    let [roomy, blocked] = ["roomy", "blocked"].map(|name| {
        let network = test.world.create_network(serde_json::json!({"Name": name}));
        // The third selected subnet keeps the second one from growing.
        let neighbour = test
            .world
            .create_network(serde_json::json!({"Name": format!("{name}2")}));
        (network, neighbour)
    });
    test.world.ok(Operation::RemoveNetwork { id: roomy.1 });
    let names = [("a", named), ("b", roomy.0), ("c", blocked.0)];
    for (name, network) in names {
        test.world
            .create_service(web(name, 260, 0, &[network.as_str()]));
    }
    test.run(1200);

    let subnets = names.map(|(_, network)| test.world.subnet(network));
    assert_eq!(subnets, ["10.9.0.0/24", "10.0.2.0/23", "10.0.4.0/24"]);
    assert_eq!(
        test.world.state.network(blocked.0).unwrap().subnets.len(),
        2
    );
}

/// A leader whose proposals are applied at once.
struct LeaderTest {
    leader: Leader,
    world: World,
    now: Instant,
    absent: AbsentMembers,
    /// Whether all steps of plans are skipped.
    skip_plans: bool,
    plans: Vec<Vec<PlanStep>>,
    acks: usize,
    lost_connections: Vec<NodeId>,
    /// What the workers have got in each session.
    assignments: BTreeMap<SessionId, Assignment>,
    removals: Vec<NodeId>,
}

impl LeaderTest {
    fn new(nodes: u8) -> Self {
        let (world, now) = (World::new(nodes), Instant::now());
        let mut leader = Leader::new(world.nodes[0], now);
        leader.lead(now, 1);
        Self {
            leader,
            world,
            now,
            absent: AbsentMembers::default(),
            skip_plans: false,
            plans: Vec::new(),
            acks: 0,
            lost_connections: Vec::new(),
            assignments: BTreeMap::new(),
            removals: Vec::new(),
        }
    }

    fn set_heartbeat_period(&mut self, seconds: u64) {
        let period = serde_json::json!(seconds * 1_000_000_000);
        self.world
            .edit(|state| state["cluster"]["spec"]["Dispatcher"]["HeartbeatPeriod"] = period);
    }

    fn open_session(&mut self, node: NodeId) -> SessionId {
        let session = self.leader.open_session(self.now, node);
        self.world.set_node(node, NodeState::Ready);
        session
    }

    fn handle(&mut self, input: Input) {
        self.leader.handle_input(self.now, input);
    }

    fn poll_session(&mut self, session: SessionId) -> SessionOutput {
        self.leader
            .poll_session(self.now, session, &self.world.state)
    }

    /// The assignment that is sent now, and whether a heartbeat is.
    fn sent(&mut self, session: SessionId) -> (Option<Assignment>, bool) {
        match self.poll_session(session) {
            SessionOutput::Send {
                assignment: update,
                heartbeat,
            } => {
                let known = self.assignments.get(&session);
                let assignment = update.map(|update| update.apply(known).unwrap());
                self.assignments
                    .extend(assignment.clone().map(|assignment| (session, assignment)));
                (assignment, heartbeat)
            }
            other @ (SessionOutput::Removed | SessionOutput::Close) => panic!("{other:?}"),
        }
    }

    fn run(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        loop {
            self.execute_outputs();
            let next = self.leader.poll_timeout().unwrap().max(self.now);
            let elapsed = next.min(end) - self.now;
            self.now += elapsed;
            self.world.now = self.world.now.plus(elapsed);
            if next > end {
                return;
            }
        }
    }

    fn execute_outputs(&mut self) {
        loop {
            let mut bits = self.world.bits();
            let mut ids = || {
                bits[0] = bits[0].wrapping_add(1);
                TaskId::from_random(bits)
            };
            let state = &self.world.state;
            let Some(output) = self
                .leader
                .poll_output(self.now, self.world.now, state, &mut ids)
            else {
                return;
            };
            let answer = match output {
                Output::ListAbsentMembers => Input::AbsentMembers(self.absent.clone()),
                Output::ReportLostConnection(node) => {
                    self.lost_connections.push(node);
                    continue;
                }
                Output::RemoveManager(node) => {
                    self.removals.push(node);
                    Input::RemovalFinished
                }
                Output::Propose(Operation::Plan { steps }) if self.skip_plans => {
                    self.plans.push(steps.clone());
                    Input::Applied(ReplyValue::SkippedCount(steps.len()))
                }
                Output::Propose(operation) => {
                    if let Operation::Plan { steps } = &operation {
                        self.plans.push(steps.clone());
                    }
                    self.acks += usize::from(matches!(operation, Operation::AckAddresses { .. }));
                    Input::Applied(self.world.ok(operation).value)
                }
            };
            self.handle(answer);
        }
    }

    /// The nodes that are down, with the reason.
    fn down(&self) -> Vec<(NodeId, String)> {
        let down = self
            .world
            .state
            .nodes()
            .values()
            .filter(|node| node.status.state == NodeState::Down);
        down.map(|node| (node.id, node.status.message.clone()))
            .collect()
    }
}

const AFTER_ELECTION: &str = r#"heartbeat failure for node in "unknown" state"#;
