//! Each method documents what it needs, whether it can be repeated, and what cancelling it does. These
//! tests check the three claims in each state of a node.

use std::{fs, time::Duration};

use futures_util::{
    FutureExt, TryFutureExt,
    future::{BoxFuture, join_all},
};
use overlay_lab::Lab;
use swarm_node::{
    Attachment, ClusterOptions, Error, ErrorKind, Id, LeaveOptions, NetworkOptions, Node, Role,
    ServiceOptions, State, Ticket, diagnosis::TraceRequest,
};
use test_harness::wait_until;

use super::{Machine, Sandbox, TIMEOUT, cancel, web, wording::is_for_the_daemon};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Situation {
    Inactive,
    Joining,
    Failed,
    Closed,
    Active { role: Role, has_leader: bool },
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Needs {
    Nothing,
    Cluster,
    Manager,
    Leader,
    ManagerAndLeader,
}

/// A node, with what its calls refer to.
struct Subject<'a> {
    machine: &'a Machine,
    node: Node,
    /// An attachment that this node has made while it was active, with its namespace.
    attached: Option<(Attachment, Sandbox)>,
}

#[test(slow, namespaces)]
fn every_call_needs_what_its_documentation_says_and_can_be_repeated() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = Subject::attached(&first, first.manager());
    let worker = Subject::attached(&second, second.join(&manager.node, Role::Worker));
    let ticket = first
        .run(manager.node.cluster().ticket(Role::Worker))
        .unwrap();

    for (subject, role) in [(&worker, Role::Worker), (&manager, Role::Manager)] {
        first.run(create_spares(&manager.node));
        let has_leader = true;
        subject.check(Situation::Active { role, has_leader });
    }

    second
        .run(worker.node.leave(LeaveOptions::default()))
        .unwrap();
    worker.check(Situation::Inactive);

    let unanswered = second.run(worker.node.join(&at_silent_address(&ticket)));
    assert!(unanswered.unwrap_err().is_retryable());
    worker.check(Situation::Joining);

    // The new ticket replaces the attempt in the background.
    second.run(worker.node.join(&ticket)).unwrap();
    second.run(worker.node.shutdown());
    worker.check(Situation::Closed);

    fs::write(second.data_dir().join("node.json"), "{").unwrap();
    let failed = Subject {
        machine: &second,
        node: second.start(),
        attached: None,
    };
    failed.check(Situation::Failed);
}

#[test(slow, namespaces)]
fn calls_that_need_no_leader_work_without_one() {
    let mut lab = Lab::new().unwrap();
    let [first, second, third, fourth] = [1, 2, 3, 4].map(|number| Machine::new(&mut lab, number));
    let manager = Subject::attached(&first, first.manager());
    let worker = Subject::attached(&second, second.join(&manager.node, Role::Worker));
    let other_manager = third.join(&manager.node, Role::Manager);
    first.run(create_spares(&manager.node));

    third.run(other_manager.shutdown());
    wait_until("the leader steps down", TIMEOUT, || {
        let managers = manager.node.raw().managers();
        managers.values().all(|manager| !manager.leader)
    });

    std::thread::scope(|scope| {
        for (subject, role) in [(&worker, Role::Worker), (&manager, Role::Manager)] {
            let has_leader = false;
            scope.spawn(move || subject.check(Situation::Active { role, has_leader }));
        }

        let newcomer = fourth.start();
        let ticket = first
            .run(manager.node.cluster().ticket(Role::Worker))
            .unwrap();
        let error = fourth.run(newcomer.join(&ticket)).unwrap_err();
        assert!(error.is_retryable(), "{error:?}");
    });
}

#[test(namespaces)]
fn init_join_and_leave_succeed_when_their_goal_has_been_reached() {
    let mut lab = Lab::new().unwrap();
    let [first, second, third] = [1, 2, 3].map(|number| Machine::new(&mut lab, number));
    let options = ClusterOptions::default().data_path_port(5000);
    let founder = first.builder().advertise(first.host.addr());

    let manager = first.run(founder.clone().start()).unwrap();
    first.run(manager.init(options.clone())).unwrap();
    let ticket = first.run(manager.cluster().ticket(Role::Worker)).unwrap();
    let worker = second.join(&manager, Role::Worker);
    let ids = [manager.status().id, worker.status().id];

    // The worker restarts while no manager is running.
    drop((manager, worker));
    let worker = second.start();
    second.run(worker.join(&ticket)).unwrap();
    let manager = first.run(founder.start()).unwrap();
    first.run(manager.init(options)).unwrap();
    assert_eq!([manager.status().id, worker.status().id], ids);

    // Options that do not hold are reported, not dropped.
    let other_port = ClusterOptions::default().data_path_port(6000);
    let result = first.run(manager.init(other_port));
    assert_eq!(kind(result), Some(ErrorKind::AlreadyExists));

    let stranger = third.manager();
    let result = third.run(stranger.join(&ticket));
    assert_eq!(kind(result), Some(ErrorKind::InOtherCluster));

    let result = third.run(stranger.leave(LeaveOptions::default()));
    assert_eq!(kind(result), Some(ErrorKind::FailedPrecondition));
    for _ in 0..2 {
        let force = LeaveOptions::default().force();
        third.run(stranger.leave(force)).unwrap();
    }

    drop(worker);
    let moved = second.builder().data_path(third.host.addr());
    let moved = second.run(moved.start()).unwrap();
    let result = second.run(moved.join(&ticket));
    assert_eq!(kind(result), Some(ErrorKind::AlreadyExists));
}

#[test(slow, namespaces)]
fn a_cancelled_call_runs_to_its_end_before_the_next_one() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let force = LeaveOptions::default().force();

    first.run(cancel(first.builder().start()));
    let manager = first.start();
    let ticket = first.run(async {
        cancel(manager.init(ClusterOptions::default())).await;
        manager.leave(force.clone()).await?;
        assert_eq!(manager.status().state, State::Inactive);

        cancel(manager.leave(force.clone())).await;
        manager.init(ClusterOptions::default()).await?;

        cancel(manager.ensure_network(NetworkOptions::new("app"))).await;
        cancel(manager.ensure_service(web())).await;
        cancel(manager.remove_service("web")).await;
        manager.remove_network("app").await?;
        assert_eq!(manager.networks().await?, []);

        cancel(manager.remove_network("app")).await;
        manager.ensure_network(NetworkOptions::new("app")).await?;
        manager.cluster().ticket(Role::Worker).await
    });
    let ticket = ticket.unwrap();

    let worker = second.start();
    let sandbox = second.sandbox("a");
    second
        .run(async {
            cancel(worker.join(&ticket)).await;
            assert_ne!(
                kind(worker.cluster().peers().map(drop)),
                Some(ErrorKind::NotInCluster)
            );
            worker.leave(force.clone()).await?;
            assert_eq!(worker.status().state, State::Inactive);
            worker.join(&ticket).await?;

            cancel(worker.attach(sandbox.options.clone())).await;
            worker.detach("a", "app").await?;
            assert!(worker.attachments().is_empty());

            cancel(worker.detach("a", "app")).await;
            let attachment = worker.attach(sandbox.options.clone()).await?;
            cancel(attachment.drain(TIMEOUT)).await;
            cancel(attachment.set_ready(true)).await;
            attachment.set_ready(false).await?;
            assert!(!worker.attachments()[0].is_ready);
            Ok::<(), Error>(())
        })
        .unwrap();

    // The first `join` has added a node too, although nobody waited for it.
    let id = worker.status().id.unwrap();
    wait_until("both joins are listed", TIMEOUT, || {
        manager.cluster().peers().unwrap().len() == 3
    });
    first.run(async {
        cancel(manager.cluster().remove_peer(id)).await;
        let result = manager.cluster().set_role(id, Role::Worker).await;
        assert_eq!(kind(result), Some(ErrorKind::NotFound));

        cancel(manager.shutdown()).await;
    });
    wait_until("the node stops", TIMEOUT, || {
        manager.status().state == State::Closed
    });
}

impl<'a> Subject<'a> {
    fn attached(machine: &'a Machine, node: Node) -> Self {
        let sandbox = machine.sandbox("existing");
        let attachment = machine.run(node.attach(sandbox.options.clone()));
        Self {
            machine,
            node,
            attached: Some((attachment.unwrap(), sandbox)),
        }
    }

    /// Makes all calls at the same time. A call that does not say "try again" is made twice.
    fn check(&self, situation: Situation) {
        let state = self.node.status().state;
        let is_as_expected = match situation {
            Situation::Inactive => state == State::Inactive,
            Situation::Joining => state == State::Joining,
            Situation::Failed => matches!(state, State::Failed(_)),
            Situation::Closed => state == State::Closed,
            Situation::Active { .. } => state == State::Active,
        };
        assert!(is_as_expected, "{state:?} instead of {situation:?}");

        // A spare address would do without a leader, but none has this MAC address.
        let mut sandbox = self.machine.sandbox("new");
        if matches!(
            situation,
            Situation::Active {
                has_leader: false,
                ..
            }
        ) {
            sandbox.options.mac = "02:00:00:00:00:01".parse().ok();
        }

        let cluster = self.node.cluster();
        let checks = self
            .calls(&cluster, situation, &sandbox)
            .into_iter()
            .zip(self.calls(&cluster, situation, &sandbox))
            .map(|((name, needs, call), (_, _, repetition))| async move {
                let result = call.await;
                let message = result.clone().err().map(|error| error.to_string());
                let message = message.unwrap_or_default();
                assert!(
                    expected(situation, needs).contains(&kind(result.clone())),
                    "{name} in {situation:?}: {result:?}"
                );
                assert!(!is_for_the_daemon(&message), "{name}: {message}");

                if !result.as_ref().is_err_and(Error::is_retryable) {
                    assert!(!message.contains("try again"), "{name}: {message}");
                    assert_eq!(repetition.await, result, "{name} again in {situation:?}");
                }
            });
        self.machine.run(join_all(checks));
    }

    #[expect(clippy::too_many_lines, reason = "a table of all calls")]
    fn calls<'b>(
        &'b self,
        cluster: &'b swarm_node::Cluster,
        situation: Situation,
        sandbox: &Sandbox,
    ) -> Vec<Call<'b>> {
        use Needs::{Cluster, Leader, Manager, ManagerAndLeader, Nothing};

        let node = &self.node;
        let unknown: Id = "0".repeat(25).parse().unwrap();
        let status = node.status();
        let own_role = cluster.set_role(
            status.id.unwrap_or(unknown),
            status.role.unwrap_or(Role::Worker),
        );
        let network = |name| node.ensure_network(NetworkOptions::new(name));
        let new_service = node.ensure_service(ServiceOptions::new("api", "app"));

        let mut calls = vec![
            call("ticket", Manager, cluster.ticket(Role::Worker)),
            call("peers", Cluster, async { cluster.peers() }),
            call("set_role", ManagerAndLeader, own_role),
            call(
                "remove_peer",
                ManagerAndLeader,
                cluster.remove_peer(unknown),
            ),
            call("workloads", Leader, cluster.workloads()),
            call("backup", Manager, cluster.backup()),
            call(
                "expiring_ticket",
                Manager,
                cluster.expiring_ticket(Role::Worker, Duration::MAX),
            ),
            call(
                "release",
                ManagerAndLeader,
                cluster.release(unknown, "nobody", "app"),
            ),
            call("new network", ManagerAndLeader, network("batch")),
            call("diagnose", Leader, node.diagnose()),
            call(
                "trace",
                ManagerAndLeader,
                node.trace(TraceRequest::new("host1", "192.0.2.1:9")),
            ),
            call("network", Leader, node.network("none")),
            call("networks", Leader, node.networks()),
            call("missing network", Leader, node.remove_network("none")),
            call(
                "remove_network",
                ManagerAndLeader,
                node.remove_network("spare"),
            ),
            call("new service", ManagerAndLeader, new_service),
            call("services", Leader, node.services()),
            call("missing service", Leader, node.remove_service("none")),
            call(
                "remove_service",
                ManagerAndLeader,
                node.remove_service("spare"),
            ),
            call("attach", Leader, node.attach(sandbox.options.clone())),
            call("detach", Nothing, node.detach("nobody", "app")),
        ];

        // Without a leader, these would queue behind the changes above. `second_day` makes them on their own.
        if !matches!(
            situation,
            Situation::Active {
                has_leader: false,
                ..
            }
        ) {
            calls.push(call("existing network", Cluster, network("app")));
            calls.push(call(
                "existing service",
                Cluster,
                node.ensure_service(web()),
            ));
        }

        if let Some((attachment, sandbox)) = &self.attached {
            calls.extend([
                call(
                    "attach again",
                    Cluster,
                    node.attach(sandbox.options.clone()),
                ),
                call("set_ready", Cluster, attachment.set_ready(false)),
                call("drain", Cluster, attachment.drain(Duration::from_secs(20))),
                call("check", Cluster, attachment.check()),
            ]);
        }

        // In the other situations these change the state, and have a test of their own.
        if matches!(situation, Situation::Failed | Situation::Closed) {
            let ticket = format!("SWMTKN-1-{:050}-{:025}@192.0.2.1:2377", 1, 2);
            let join = async move { node.join(&ticket.parse().unwrap()).await };
            calls.push(call("init", Cluster, node.init(ClusterOptions::default())));
            calls.push(call("join", Cluster, join));
        }
        if matches!(situation, Situation::Inactive | Situation::Closed) {
            calls.push(call("leave", Nothing, node.leave(LeaveOptions::default())));
        }
        calls
    }
}

type Call<'a> = (&'static str, Needs, BoxFuture<'a, Result<(), Error>>);

fn call<'a, T>(
    name: &'static str,
    needs: Needs,
    future: impl Future<Output = Result<T, Error>> + Send + 'a,
) -> Call<'a> {
    (name, needs, future.map_ok(|_| ()).boxed())
}

/// The table in the documentation of `Node`. `None` stands for success.
fn expected(situation: Situation, needs: Needs) -> Vec<Option<ErrorKind>> {
    let error = match situation {
        Situation::Closed => ErrorKind::Closed,
        _ if needs == Needs::Nothing => return vec![None],
        Situation::Inactive => ErrorKind::NotInCluster,
        Situation::Joining => ErrorKind::Unavailable,
        Situation::Failed => ErrorKind::NodeFailed,
        Situation::Active { role, has_leader } => {
            let mut lacking = Vec::new();
            if matches!(needs, Needs::Manager | Needs::ManagerAndLeader) && role == Role::Worker {
                lacking.push(Some(ErrorKind::NotManager));
            }
            if matches!(needs, Needs::Leader | Needs::ManagerAndLeader) && !has_leader {
                lacking.push(Some(ErrorKind::Unavailable));
            }
            return if lacking.is_empty() {
                vec![None]
            } else {
                lacking
            };
        }
    };
    vec![Some(error)]
}

/// Creates the objects that the calls remove.
async fn create_spares(manager: &Node) {
    let network = NetworkOptions::new("spare");
    manager.ensure_network(network).await.unwrap();
    let service = ServiceOptions::new("spare", "app");
    manager.ensure_service(service).await.unwrap();
}

fn at_silent_address(ticket: &Ticket) -> Ticket {
    let text = ticket.to_string().replace("192.0.2.1:", "192.0.2.99:");
    text.parse().unwrap()
}

fn kind(result: Result<(), Error>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}
