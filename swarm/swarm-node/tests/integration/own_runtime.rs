//! A node with a task runtime from outside of our crates.

use std::{future::pending, io, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture, stream};
use overlay_lab::Lab;
use swarm_node::runtime::{
    LaunchSpec, LogEntry, LogReader, NetNs, RunningTask, RuntimeError, Stream, TaskExit,
    TaskRuntime,
};
use swarm_node::unstable::{InitRequest, LogOptions, NodeConfig, RawNode};
use swarm_state::{Operation, ServiceId, State, TaskId, object::TaskState};
use test_cluster::InProcessNode;
use test_harness::scaled;
use tokio::time::timeout;

use crate::cluster::TIMEOUT;

#[test(namespaces)]
fn the_lines_of_an_own_runtime_arrive_through_the_node() {
    let mut lab = Lab::new().unwrap();
    let host = lab
        .add_host("node", &["192.0.2.1/24".parse().unwrap()])
        .unwrap();
    let daemon = InProcessNode::new(host.name(), host.netns());
    let mut config = NodeConfig::new(daemon.dir.path());
    config.runtime = Some(Arc::new(ScriptedRuntime));

    let scenario = async {
        let node = RawNode::start(config).await.unwrap();
        node.init_with(InitRequest::default()).await.unwrap();
        let task = start_task(&node).await;

        let mut last = LogOptions::default();
        last.stdout = true;
        last.tail = Some(1);
        let mut lines = node.logs(vec![task], last).await.unwrap();
        let line = lines.recv().await.unwrap();
        assert_eq!((line.task, line.line), (task, b"line 2\n".to_vec()));
        assert!(lines.recv().await.is_none());

        let mut followed = last;
        followed.follow = true;
        let mut lines = node.logs(vec![task], followed).await.unwrap();
        assert_eq!(lines.recv().await.unwrap().line, b"line 2\n");
        assert_eq!(lines.recv().await.unwrap().line, b"line 3\n");

        // A wait for the state must end when the node is no longer a manager.
        let (waited, left) = tokio::join!(node.wait_until(|_| false), node.leave(true));
        waited.unwrap_err();
        left.unwrap();
    };

    let limited = async { timeout(scaled(3 * TIMEOUT), scenario).await };
    daemon.run(limited).unwrap();
}

async fn start_task(node: &RawNode) -> TaskId {
    let id = ServiceId::from_random([7; 16]);
    let spec = r#"{"Name": "script", "TaskTemplate": {"ContainerSpec": {"Image": "script"}}}"#;
    let spec = serde_json::from_str(spec).unwrap();
    node.propose(Operation::CreateService { id, spec })
        .await
        .unwrap();

    node.wait_until(|state| running_task(state, id).is_some())
        .await
        .unwrap();
    node.read(|state| running_task(state, id)).unwrap().unwrap()
}

fn running_task(state: &State, service: ServiceId) -> Option<TaskId> {
    state
        .tasks_of(service)
        .find(|task| task.status.state == TaskState::Running)
        .map(|task| task.id)
}

/// Each task has written two lines, and writes a third one when its log is followed.
#[derive(Debug)]
struct ScriptedRuntime;

impl TaskRuntime for ScriptedRuntime {
    fn check(&self, _: &LaunchSpec) -> Result<(), RuntimeError> {
        Ok(())
    }

    fn start<'a>(
        &'a self,
        _: &'a LaunchSpec,
        _: &'a NetNs,
    ) -> BoxFuture<'a, Result<RunningTask, RuntimeError>> {
        let running = RunningTask::new(std::process::id(), "0".repeat(64));
        async { Ok(running) }.boxed()
    }

    fn wait<'a>(&'a self, _: &'a str) -> BoxFuture<'a, TaskExit> {
        pending().boxed()
    }

    fn stop<'a>(&'a self, _: &'a str, _: &'a str, _: Duration) -> BoxFuture<'a, TaskExit> {
        async { TaskExit::new(0) }.boxed()
    }

    fn remove<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ()> {
        async {}.boxed()
    }

    fn logs<'a>(&'a self, _: &'a str, options: LogOptions) -> BoxFuture<'a, io::Result<LogReader>> {
        let later = stream::iter([line(3)]);
        let reader = LogReader::select(options, [line(1), line(2)], later);
        async { Ok(reader) }.boxed()
    }
}

fn line(number: u64) -> LogEntry {
    LogEntry::new(number, Stream::Stdout, format!("line {number}\n"))
}
