use std::sync::Arc;

use overlay_core::MacAddr;

use super::*;
use crate::object::{Meta, NetworkAttachment};
use crate::spec::{EndpointSpec, Labels, PortConfig};
use crate::worker::endpoint_supervisor::{DRAIN_TIME, OWN_RECORD_TIMEOUT};
use crate::{Rollout, ServiceId, TaskId, Timestamp};

#[test]
fn published_ports_open_when_the_program_listens_and_the_rules_are_in_place() {
    let mut run = Run::new(TaskHistory::Unknown, true);
    assert_eq!(run.outputs(), ["Preparing", "Prepare"]);

    run.input(TaskInput::Prepared(Ok(())));
    let starts = ["Ready", "Starting", "Starting in front", "Start"];
    assert_eq!(run.outputs(), starts);

    run.input(TaskInput::Started(Ok(ContainerStatus::default())));
    assert_eq!(run.outputs(), ["Ready in front", "Starting"]);

    run.listen(&[80]);
    let listens = ["Starting in ingress", "Await(TablesChanged)"];
    assert_eq!(run.outputs(), listens);

    assert_eq!(run.time_out(), OWN_RECORD_TIMEOUT);
    assert_eq!(run.outputs(), ["Await(DataPlaneSynced)"]);

    run.reach(Condition::DataPlaneSynced);
    assert_eq!(
        run.outputs(),
        ["Ready in front ingress", "Await(PeersServe)"]
    );

    // It is the first task, so until now the VIP has refused connections on some nodes.
    run.reach(Condition::PeersServe);
    assert_eq!(run.outputs(), ["Running"]);
}

#[test]
fn only_the_first_replicas_of_a_new_service_ask_all_nodes() {
    for (slot, last_output) in [(3, "Await(PeersServe)"), (4, "Running")] {
        let mut assigned = assigned_task();
        assigned.task.slot = slot;

        let mut run = Run::started(assigned);
        run.listen(&[80]);
        run.reach(Condition::TablesChanged);
        run.reach(Condition::DataPlaneSynced);
        assert_eq!(run.outputs().last().unwrap(), last_output);
    }
}

#[test]
fn a_successor_gets_no_connections_until_it_listens_and_runs_when_all_nodes_use_it() {
    let mut run = Run::successor(&[80, 9000], true);
    run.listen(&[80]);
    let waits = ["Discoverable in front", "Starting", "Starting"];
    assert_eq!(run.outputs(), waits);

    run.listen(&[80, 9000]);
    run.reach(Condition::TablesChanged);
    run.reach(Condition::DataPlaneSynced);
    let outputs = run.outputs();
    assert_eq!(
        outputs[4..],
        ["Ready in front ingress", "Await(PeersServe)"]
    );

    run.reach(Condition::PeersServe);
    assert_eq!(run.outputs(), ["Running"]);
}

#[test]
fn a_published_port_that_was_never_open_delays_a_task_by_10_s() {
    let mut run = Run::successor(&[], true);
    assert_eq!(run.time_until("Ready in front"), Duration::from_secs(10));
}

#[test]
fn a_port_that_is_not_published_delays_a_task_by_30_s_unless_it_is_alone() {
    let mut run = Run::successor(&[80, 9000], true);
    run.listen(&[80]);
    assert_eq!(run.time_until("Ready in front"), Duration::from_secs(30));

    let mut run = Run::successor(&[80, 9000], false);
    run.listen(&[80]);
    assert_eq!(run.time_until("Starting in ingress"), Duration::ZERO);
}

#[test]
fn a_port_that_the_kernel_selects_may_have_another_number() {
    let mut run = Run::successor(&[80, 40001], true);
    run.listen(&[80, 50002]);
    assert_eq!(run.time_until("Ready in front"), Duration::ZERO);
}

#[test]
fn a_task_whose_published_port_stays_closed_is_overdue_but_may_still_listen() {
    let mut run = Run::successor(&[80], true);
    assert_eq!(run.time_until("Overdue"), Duration::from_secs(600));
    assert_eq!(run.supervisor.poll_timeout(), None);

    run.listen(&[80]);
    assert_eq!(run.time_until("Ready in front"), Duration::ZERO);
}

#[test]
fn a_standby_runs_without_its_published_port() {
    let mut standby = successor(&[80], true);
    standby.task.may_be_standby = true;
    let mut run = Run::started(standby);
    assert_eq!(run.time_until("Ready in front"), Duration::from_secs(30));
    run.assert_runs();

    let mut added = successor(&[80], true);
    added.rollout.tolerates_closed_ports = true;
    let mut run = Run::started(added);
    assert_eq!(run.time_until("Ready in front"), Duration::from_secs(60));
    run.assert_runs();
}

#[test]
fn a_healthy_task_is_discoverable_and_is_never_overdue() {
    let mut run = Run::of(successor(&[80], true), TaskHistory::Unknown, true);
    run.input(TaskInput::Prepared(Ok(())));
    run.outputs();

    run.input(TaskInput::StartedUnchecked(ContainerStatus::default()));
    assert_eq!(run.outputs(), ["Starting"]);
    run.input(TaskInput::Healthy);
    assert_eq!(run.outputs(), ["Discoverable in front", "Starting"]);

    assert_eq!(run.time_until("Ready in front"), Duration::from_secs(60));
    run.assert_runs();
}

#[test]
fn a_discoverable_task_leaves_dns_before_it_gets_its_signal() {
    let mut run = Run::successor(&[80], true);
    run.outputs();

    let mut assigned = successor(&[80], true);
    assigned.task.desired_state = TaskState::Shutdown;
    run.supervisor.set_assigned(run.now, Some(assigned));
    run.reach(Condition::DataPlaneEnabled);
    assert_eq!(
        run.outputs()[1..],
        ["Draining in front", "Await(PeersConfirmed)"]
    );
}

#[test]
fn a_task_that_is_alone_gets_the_connections_of_its_other_ports() {
    let mut run = Run::successor(&[80], false);
    let waited = run.time_until("Starting in ingress");
    assert_eq!(waited, Duration::from_secs(10));
}

#[test]
fn a_new_daemon_continues_to_wait_for_the_port() {
    let mut assigned = successor(&[80], true);
    assigned.task.status.state = TaskState::Starting;

    let history = TaskHistory::Adopted(ContainerStatus::default());
    let mut run = Run::of(assigned, history, true);
    assert_eq!(run.outputs(), ["Discoverable in front", "Starting"]);
}

#[test]
fn a_task_drains_on_all_nodes_before_it_gets_its_signal() {
    let mut run = Run::draining();

    run.reach(Condition::DataPlaneSynced); // nobody waits for this yet
    run.reach(Condition::PeersConfirmed);
    assert_eq!(run.outputs(), ["Await(NotReadyInTables)"]);

    run.reach(Condition::NotReadyInTables);
    run.reach(Condition::DataPlaneSynced);
    assert_eq!(run.outputs(), ["Await(DataPlaneSynced)"]);

    assert_eq!(run.time_out(), DRAIN_TIME);
    assert_eq!(run.outputs(), [STOP]);

    run.input(TaskInput::Stopped(TaskExit::new(143)));
    assert_eq!(run.outputs(), ["Gone in front ingress", "Finish Shutdown"]);
}

#[test]
fn a_program_that_ends_while_it_drains_has_not_failed() {
    let mut run = Run::draining();

    run.input(TaskInput::Exited(TaskExit::new(1)));
    run.input(TaskInput::Stopped(TaskExit::new(1)));

    let ends = [STOP, "Gone in front ingress", "Finish Shutdown"];
    assert_eq!(run.outputs(), ends);
}

#[test]
fn a_task_that_is_not_assigned_any_more_is_withdrawn_while_it_drains() {
    let mut run = Run::new(TaskHistory::Adopted(ContainerStatus::default()), true);
    run.supervisor.set_assigned(run.now, None);
    run.outputs();

    run.reach(Condition::DataPlaneEnabled);

    let drains = ["Gone in front ingress", "Await(PeersConfirmed)"];
    assert_eq!(run.outputs(), drains);
}

#[test]
fn a_task_that_is_removed_during_its_start_withdraws_its_endpoints() {
    let mut run = Run::new(TaskHistory::Unknown, true);
    run.input(TaskInput::Prepared(Ok(())));
    run.supervisor.set_assigned(run.now, None);
    run.input(TaskInput::Started(Ok(ContainerStatus::default())));
    run.reach(Condition::DataPlaneEnabled);
    run.input(TaskInput::Exited(TaskExit::new(0)));
    run.outputs();

    run.input(TaskInput::Stopped(TaskExit::new(0)));
    assert_eq!(run.outputs(), ["Gone in front ingress", "Finish Shutdown"]);
}

#[test]
fn an_adopted_task_is_published_when_the_gossip_has_started() {
    let mut run = Run::new(TaskHistory::Adopted(ContainerStatus::default()), false);
    assert_eq!(run.outputs(), ["Running"]);

    run.supervisor.set_node_network(node_network(true));
    assert_eq!(run.outputs(), ["Ready in front ingress"]);
}

#[test]
fn a_task_that_has_ended_under_an_earlier_daemon_does_not_run_again() {
    let mut run = Run::new(TaskHistory::Exited(TaskExit::new(0)), true);
    assert_eq!(run.outputs(), ["Finish Complete"]);
}

#[test]
fn a_task_with_a_health_check_runs_and_serves_only_while_it_is_healthy() {
    let mut run = Run::new(TaskHistory::Unknown, true);
    run.input(TaskInput::Prepared(Ok(())));
    run.outputs();

    run.input(TaskInput::StartedUnchecked(ContainerStatus::default()));
    assert_eq!(run.outputs(), ["Starting"]);

    run.input(TaskInput::Healthy);
    assert_eq!(run.outputs(), ["Ready in front", "Starting"]);

    run.input(TaskInput::Unhealthy("no answer".to_owned()));
    run.reach(Condition::DataPlaneEnabled);
    assert!(run.outputs().contains(&"Draining in front".to_owned()));

    run.input(TaskInput::Exited(TaskExit::new(0)));
    run.input(TaskInput::Stopped(TaskExit::new(0)));
    assert_eq!(
        run.outputs(),
        [STOP, "Gone in front ingress", "Finish Failed"]
    );
}

#[test]
fn a_pull_is_abandoned_when_its_task_is_removed() {
    let mut run = Run::new(TaskHistory::Unknown, true);
    run.outputs();

    run.supervisor.set_assigned(run.now, None);
    assert_eq!(run.outputs(), ["Finish Shutdown"]);
}

#[test]
fn a_shutdown_delay_holds_back_the_stop_signal_but_not_the_drain() {
    for is_healthy in [true, false] {
        let mut run = Run::new(TaskHistory::Adopted(ContainerStatus::default()), true);
        let mut assigned = assigned_task();
        assigned.service_labels = [("shutdown-delay".to_owned(), "1m30s".to_owned())].into();
        if is_healthy {
            assigned.task.desired_state = TaskState::Shutdown;
        }
        run.supervisor.set_assigned(run.now, Some(assigned));
        if !is_healthy {
            run.input(TaskInput::Unhealthy(String::new()));
        }

        run.reach(Condition::DataPlaneEnabled);
        assert_eq!(run.time_until("Draining in front ingress"), Duration::ZERO);

        run.reach(Condition::PeersConfirmed);
        run.reach(Condition::NotReadyInTables);
        run.reach(Condition::DataPlaneSynced);
        assert_eq!(run.time_until(STOP) == Duration::from_secs(90), is_healthy);
    }
}

#[test]
fn traffic_leaves_a_dead_process_before_its_exit_is_known() {
    let mut run = Run::new(TaskHistory::Adopted(ContainerStatus::default()), true);
    run.outputs();

    run.input(TaskInput::ProcessEnded);
    assert_eq!(run.outputs(), ["Gone in front ingress"]);
    assert_eq!(run.supervisor.poll_timeout(), None);

    run.input(TaskInput::Exited(TaskExit::new(0)));
    assert_eq!(run.outputs(), ["Finish Complete"]);
}

#[test]
fn an_interrupted_start_begins_again_for_as_long_as_the_task_is_wanted() {
    let mut assigned = assigned_task();
    assigned.task.status.state = TaskState::Starting;
    let mut run = Run::of(assigned, TaskHistory::NeverRan, true);
    run.input(TaskInput::Prepared(Ok(())));
    assert_eq!(run.outputs().last().unwrap(), "Start");

    run.input(TaskInput::Interrupted("no answer".to_owned()));
    assert_eq!(run.outputs(), ["Starting", "Prepare"]);

    run.input(TaskInput::Prepared(Ok(())));
    run.supervisor.set_assigned(run.now, None);
    run.input(TaskInput::Interrupted("no answer".to_owned()));
    assert_eq!(run.outputs().last().unwrap(), "Finish Shutdown");
}

#[test]
fn a_task_whose_start_is_always_interrupted_is_rejected_in_the_end() {
    let mut run = Run::new(TaskHistory::NeverRan, true);
    for _ in 0..60 {
        assert_eq!(run.outputs().last().unwrap(), "Prepare");
        run.input(TaskInput::Prepared(Ok(())));
        run.input(TaskInput::Interrupted("a conflict".to_owned()));
    }
    assert_eq!(run.outputs().last().unwrap(), "Finish Rejected");
}

#[test]
fn a_task_with_thousands_of_ports_reports_few_and_among_them_the_published_one() {
    let mut assigned = assigned_task();
    Arc::make_mut(&mut assigned.task.endpoint_spec).ports[0].target_port = 40_000;

    let mut run = Run::started(assigned);
    run.listen(&[40_000]);
    run.assert_runs();

    run.listen(&Vec::from_iter(1..=u16::MAX));
    let Some(TaskOutput::Report(status)) = run.supervisor.poll_output() else {
        panic!("the ports were not reported");
    };
    assert_eq!(status.listening.len(), 64);
    assert!(status.listening.contains(&TaskPort::tcp(40_000)));
}

const STOP: &str = r#"Stop { signal: "", grace: 10s }"#;

/// A task in the network `front` that publishes its port 80.
struct Run {
    supervisor: TaskSupervisor,
    now: Instant,
}

impl Run {
    fn new(history: TaskHistory, has_gossip: bool) -> Self {
        let mut assigned = assigned_task();
        if matches!(history, TaskHistory::Adopted(_)) {
            assigned.task.status.state = TaskState::Running;
        }
        Self::of(assigned, history, has_gossip)
    }

    /// A task whose program has just started. Earlier tasks have listened on `expected`.
    fn successor(expected: &[u16], others_serve: bool) -> Self {
        Self::started(successor(expected, others_serve))
    }

    fn started(assigned: AssignedTask) -> Self {
        let mut run = Self::of(assigned, TaskHistory::Unknown, true);
        run.input(TaskInput::Prepared(Ok(())));
        run.outputs();

        run.input(TaskInput::Started(Ok(ContainerStatus::default())));
        run
    }

    #[expect(clippy::disallowed_methods, reason = "the origin of virtual time")]
    fn of(assigned: AssignedTask, history: TaskHistory, has_gossip: bool) -> Self {
        let now = Instant::now();
        let node = node_network(has_gossip);
        let supervisor = TaskSupervisor::new(Some(assigned), now, history, node);
        Self { supervisor, now }
    }

    /// A running task that has to stop, and waits for the other nodes.
    fn draining() -> Self {
        let mut run = Self::new(TaskHistory::Adopted(ContainerStatus::default()), true);
        run.outputs();

        let mut assigned = assigned_task();
        assigned.task.desired_state = TaskState::Shutdown;
        run.supervisor.set_assigned(run.now, Some(assigned));
        assert_eq!(run.outputs(), ["Await(DataPlaneEnabled)"]);

        run.reach(Condition::DataPlaneEnabled);
        let drains = ["Draining in front ingress", "Await(PeersConfirmed)"];
        assert_eq!(run.outputs(), drains);
        run
    }

    fn input(&mut self, input: TaskInput) {
        self.supervisor.handle_input(self.now, input);
    }

    fn reach(&mut self, condition: Condition) {
        self.input(TaskInput::Reached(condition));
    }

    fn listen(&mut self, ports: &[u16]) {
        self.input(TaskInput::Listening(tcp(ports)));
    }

    /// Lets a task that serves pass the remaining steps.
    fn assert_runs(&mut self) {
        self.reach(Condition::TablesChanged);
        self.reach(Condition::DataPlaneSynced);
        self.reach(Condition::PeersServe);
        assert_eq!(self.outputs().last().unwrap(), "Running");
    }

    /// Lets time pass until this output.
    fn time_until(&mut self, output: &str) -> Duration {
        let start = self.now;
        while !self.outputs().iter().any(|emitted| emitted == output) {
            self.time_out();
        }
        self.now - start
    }

    /// Waits for the timeout, and returns its length.
    fn time_out(&mut self) -> Duration {
        let timeout = self.supervisor.poll_timeout().unwrap() - self.now;
        self.now += timeout;
        self.supervisor.handle_timeout(self.now);
        timeout
    }

    fn outputs(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.supervisor.poll_output())
            .map(describe)
            .collect()
    }
}

fn describe(output: TaskOutput) -> String {
    match output {
        TaskOutput::Action(action) => format!("{action:?}"),
        TaskOutput::Report(status) if !status.err.is_empty() => "Overdue".to_owned(),
        TaskOutput::Report(status) => format!("{:?}", status.state),
        TaskOutput::Finish(status) => format!("Finish {:?}", status.state),
        TaskOutput::Publish { phase, networks } => {
            let names: Vec<&str> = networks
                .iter()
                .map(|id| if *id == ingress() { "ingress" } else { "front" })
                .collect();
            format!("{phase:?} in {}", names.join(" "))
        }
    }
}

fn successor(expected: &[u16], others_serve: bool) -> AssignedTask {
    let mut assigned = assigned_task();
    assigned.task.expected_ports = tcp(expected);
    assigned.rollout.others_serve = others_serve;
    assigned.rollout.replaces_others = others_serve;
    assigned
}

fn tcp(ports: &[u16]) -> BTreeSet<TaskPort> {
    ports.iter().copied().map(TaskPort::tcp).collect()
}

fn assigned_task() -> AssignedTask {
    let port = PortConfig {
        target_port: 80,
        ..PortConfig::default()
    };
    let networks =
        [NetworkId::from_random([1; 16]), ingress()].map(|network_id| NetworkAttachment {
            network_id,
            addresses: Vec::new(),
            mac: "02:42:0a:00:00:02".parse::<MacAddr>().unwrap(),
            aliases: Vec::new(),
        });

    let task = Task {
        id: TaskId::from_random([3; 16]),
        meta: Meta::default(),
        service_id: ServiceId::from_random([4; 16]),
        name: "web.1".to_owned(),
        slot: 1,
        node_id: None,
        spec: Arc::default(),
        endpoint_spec: Arc::new(EndpointSpec {
            ports: vec![port],
            ..EndpointSpec::default()
        }),
        spec_version: 1,
        job_iteration: None,
        status: status(TaskState::Assigned, "assigned"),
        desired_state: TaskState::Running,
        not_before: Timestamp::default(),
        expected_ports: BTreeSet::new(),
        may_be_standby: false,
        may_complete: false,
        filled_hostname: None,
        generic_resources: Vec::new(),
        running_since: None,
        ended_at: None,
        has_fixed_address: false,
        former_networks: Vec::new(),
        networks: networks.into(),
    };
    AssignedTask {
        task,
        service_name: "web".to_owned(),
        service_labels: Labels::default(),
        registry_auth: None,
        rollout: Rollout::default(),
        access: Default::default(),
    }
}

fn node_network(has_gossip: bool) -> NetworkConditions {
    NetworkConditions {
        has_gossip,
        ingress: Some(ingress()),
    }
}

fn ingress() -> NetworkId {
    NetworkId::from_random([2; 16])
}
