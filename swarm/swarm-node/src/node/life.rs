//! Starts and stops a node.
//!
//! A supervisor task owns all other tasks and the data directory lock. Calling `shutdown`, dropping the last
//! handle and a panic all just signal the supervisor to stop the node. If the tokio runtime shuts down first,
//! it drops the supervisor, which releases everything as well.

use std::{sync::Arc, time::Duration};

use overlay_dataplane::host;
use overlay_linux::link::LinkName;
use swarm_io::{Alarm, Lock, TaskGroup, blocking, files};
use tokio::sync::broadcast;
use tracing::Instrument;

use super::{
    Inner, MembershipState, RawNode,
    data_dir::{DataDirLock, StartError},
    findings::LatestFindings,
    lifecycle::{Lifecycle, Stage},
    order::{CallOrder, Subject},
    store_writes::WriteQueue,
};
#[cfg(feature = "unstable")]
use crate::worker::tasks::{Shutdown, stop_unsupervised};
use crate::{config::NodeConfig, state_file::check_version};

/// Shared by the handles that a program holds. Dropping it stops the node.
#[derive(Debug)]
pub(super) struct Owner(Arc<Lifecycle>);

struct Supervisor {
    node: RawNode,
    tasks: TaskGroup,
    data_dir: Option<DataDirLock>,
}

impl RawNode {
    /// Starts a node. If the data directory belongs to a member of a swarm, the node resumes its
    /// membership.
    ///
    /// If resuming fails, for example because of a corrupt log or a port in use, the node starts anyway and
    /// retries every second. `local_status` reports the reason, and a forced `leave` gives up the membership.
    ///
    /// # Errors
    /// The data directory cannot be used, or another node is using it.
    pub async fn start(config: NodeConfig) -> Result<Self, StartError> {
        let span = config.span();
        Self::start_in_span(config).instrument(span).await
    }

    async fn start_in_span(config: NodeConfig) -> Result<Self, StartError> {
        // This comes first, because even locking the directory changes its mode.
        if let Err(source) = files::with(&config.data_dir, check_version).await {
            let path = config.data_dir;
            return Err(StartError::Version { path, source });
        }

        let lifecycle = Arc::new(Lifecycle::default());
        let data_dir = DataDirLock::acquire(&config.data_dir, lifecycle.subscribe()).await?;

        #[cfg(feature = "unstable")]
        let gateway = super::gateway::GatewayChoice::load(&config).await;

        let alarm = Alarm::default();
        let tasks = TaskGroup::new(&alarm, config.span());
        let node = Self {
            _owner: Some(Arc::new(Owner(lifecycle.clone()))),
            inner: Arc::new(Inner {
                config,
                tasks: tasks.spawner(),
                alarm,
                lifecycle,
                membership: Arc::new(MembershipState::new()),
                interruption: Lock::default(),
                calls: CallOrder::default(),
                store_writes: WriteQueue::default(),
                store_shown: Lock::default(),
                changes: broadcast::channel(1024).0,
                health_changes: crate::worker::HealthChanges::default(),
                standby: Lock::default(),
                #[cfg(feature = "unstable")]
                gateway,
                findings: LatestFindings::default(),
            }),
        };

        let supervisor = Supervisor {
            node: node.unowned(),
            tasks,
            data_dir: Some(data_dir),
        };
        // The only detached task of the node: `Owner` ends it, and `shutdown` waits for it.
        tokio::spawn(supervisor.run().instrument(node.config().span()));

        node.watch_findings();
        node.inner
            .tasks
            .spawn_loop("store writes", node.unowned().send_writes());

        // A restarted daemon finds the host's network in place, whereas a reboot has removed it.
        let has_network = node.config().is_test_node || blocking(has_gateway_bridge).await;
        let resumed = node.in_turn(Subject::Membership, async |node| {
            let transition = node.begin_transition().await?;
            node.resume_or_retry(&transition).await;
            Ok(())
        });
        // This fails only after a panic, which the node's status then reports.
        let _ = resumed.await;

        // Start anyway, because an operator needs a running node to find out what is wrong.
        if !has_network && let Err(error) = node.wait_for_data_plane(BOOT_TIMEOUT).await {
            tracing::warn!(%error, "not waiting any longer for the data plane");
        }
        Ok(node)
    }

    /// Stops the node. Its tasks and the kernel's networking state stay for the next node, which can
    /// use the data directory as soon as this returns.
    pub async fn shutdown(&self) {
        self.inner.lifecycle.request_stop();
        self.inner.lifecycle.reached(Stage::Stopped).await;
    }

    /// Returns when one of the node's tasks has failed. The node then shuts down.
    pub(crate) async fn failed(&self) {
        self.inner.alarm.raised().await;
    }

    #[cfg(feature = "unstable")]
    pub(crate) async fn evacuate(&self) {
        let shutdown = Shutdown::begin();
        self.interrupt_launch();

        // As a transition, because a change of role would replace the worker halfway through.
        let evacuated = self.in_turn(Subject::Membership, async move |node| {
            let _transition = node.begin_transition().await?;
            let standby = node.inner.standby.lock().clone();
            if let Some(active) = node.active() {
                active.worker.evacuate(shutdown).await;
            } else if let Some(standby) = standby {
                standby.drain().await;
            }
            stop_unsupervised(&node.inner.config, shutdown).await;
            Ok(())
        });

        if let Err(error) = self.call("evacuate", evacuated).await {
            let _span = self.config().span().entered();
            tracing::warn!(%error, "cannot stop the tasks before the host shuts down");
        }
    }

    pub(crate) async fn prove_progress(&self) {
        let node = self.unowned();
        let check = async move {
            if let Some(active) = node.active() {
                active.worker.network().prove_progress().await;
            }

            // Collecting the findings takes locks all over the node, and so runs into a deadlock there.
            drop(node.findings());
        };
        self.inner.tasks.spawn("progress check", check).await;
    }

    async fn stop(&self) {
        if let Some(node) = self.active() {
            node.hand_over_leadership().await;
            node.stop().await;
        }
        self.save_final_revision().await;
        self.stop_standby().await;
    }
}

impl Supervisor {
    async fn run(self) {
        let inner = &self.node.inner;
        tokio::select! {
            () = inner.lifecycle.reached(Stage::Stopping) => {}
            _ = inner.alarm.raised() => inner.lifecycle.request_stop(),
        }

        // Wait for the running transition to finish, and keep the lock so that no other one starts.
        inner.interruption.lock().cancel();
        let _transition = inner.membership.lock().await;

        // Stop the node in a task of the group, so that a panic while stopping is reported like any other.
        let node = self.node.clone();
        let stop = async move { node.stop().await };
        self.tasks.spawn("shutdown", stop).await;

        // File operations run on blocking threads and outlive their tasks. They have to finish before the
        // data directory is unlocked.
        self.tasks.stop().await;
        files::settle(&inner.config.data_dir).await;
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.tasks.abort();
        let inner = &self.node.inner;
        inner.membership.close(inner.alarm.failure());
        drop(self.node.take_standby());

        // Release the lock before announcing, because `shutdown` promises that the directory is free when it
        // returns.
        self.data_dir = None;
        inner.lifecycle.confirm_stop();
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.request_stop();
    }
}

fn has_gateway_bridge() -> bool {
    LinkName::new(host::GATEWAY_BRIDGE)
        .is_ok_and(|name| matches!(host::link_index(&name), Ok(Some(_))))
}

/// How long a start waits for the data plane, which first gives gossip about 3 s to find a peer.
const BOOT_TIMEOUT: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use swarm_state::RequestErrorKind;
    use tokio::time::timeout;

    use super::*;
    use crate::errors::closed;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_data_directory_has_one_node_until_its_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        let first = RawNode::start(NodeConfig::new(dir.path())).await.unwrap();
        let second = RawNode::start(NodeConfig::new(dir.path())).await;
        assert!(matches!(second, Err(StartError::DataDirInUse { .. })));

        first.shutdown().await;
        let _second = RawNode::start(NodeConfig::new(dir.path())).await.unwrap();
        assert_eq!(first.leave(true).await.unwrap_err(), closed());
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_dropped_node_is_freed_before_the_next_one_starts() {
        let dir = tempfile::tempdir().unwrap();
        let first = RawNode::start(NodeConfig::new(dir.path())).await.unwrap();
        let inner = Arc::downgrade(&first.inner);

        drop(first);
        let _second = RawNode::start(NodeConfig::new(dir.path())).await.unwrap();
        assert_eq!(inner.strong_count(), 0);
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_call_that_is_never_polled_again_does_not_block_the_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        let node = RawNode::start(NodeConfig::new(dir.path())).await.unwrap();

        let running = node.begin_transition().await.unwrap();
        let mut parked = std::pin::pin!(node.leave(true));
        assert!(futures_util::FutureExt::now_or_never(&mut parked).is_none());
        drop(running);

        let stopped = timeout(Duration::from_secs(30), node.shutdown()).await;
        assert!(stopped.is_ok());
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_panic_in_a_task_shuts_the_node_down_and_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let node = RawNode::start(NodeConfig::new(dir.path())).await.unwrap();
        node.inner.tasks.spawn("faulty", async { panic!("a bug") });

        node.inner.lifecycle.reached(Stage::Stopped).await;
        let error = node.leave(true).await.unwrap_err();
        assert_eq!(error.kind, RequestErrorKind::Closed);
        assert!(error.message.contains("\"faulty\" panicked: a bug"));
    }
}
