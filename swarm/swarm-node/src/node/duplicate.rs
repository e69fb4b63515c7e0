//! Keeps clones out of the swarm: hosts with a copy of a node's data directory, such as a cloned VM.
//!
//! A clone starts up at a new address, just like a node that has moved. To tell the two apart, the node
//! probes its old address for the original, both before starting and periodically afterwards in case the
//! original was off. [`Leader::admit`](swarm_state::leader::Leader::admit) handles the remaining cases. The
//! result is persisted so that the clone cannot take over while the original restarts.
//!
//! If the original's daemon is paused or has exited, only its kernel responds. That is not proof, because the
//! response is unauthenticated and the operator may have moved the directory on purpose, so the node just
//! waits.

use std::{
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    path::Path,
    time::Duration,
};

use futures_util::future::join_all;
use overlay_dataplane::{health::Pace, wait_for_presence};
use overlay_gossip::{Config, NameProbe, NodeName, Profile};
use swarm_diagnosis::{
    findings::{Cause, Finding},
    wording::wording,
};
use swarm_io::files;
use swarm_state::{Assignment, RequestError};
use tokio::{
    net::UdpSocket,
    time::{sleep, timeout},
};

use super::{RawNode, Transition, active::ActiveNode};
use crate::{
    clock,
    config::NodeConfig,
    credentials::Credentials,
    errors::{cannot, host_problem, unavailable},
    rpc::messages::Hello,
    state_file::{StateFile, verdict_file},
    worker,
};

/// How long to wait for the original. This delays the first start of a node that has really moved.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a kernel that has responded before must stay silent to be considered gone. Its responses are
/// rate-limited to one per second and can be lost.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Retransmission interval for the gossip ping.
const RESEND_INTERVAL: Duration = Duration::from_millis(150);

impl RawNode {
    /// Fails if this host is a clone. Must be called before any part of the node starts.
    pub(super) async fn refuse_duplicate(
        &self,
        transition: &Transition,
        state: &StateFile,
        credentials: &Credentials,
    ) -> Result<(), RequestError> {
        let config = &self.inner.config;
        let node = credentials.identity.subject().node_id;
        let mut original = load_verdict(&config.data_dir).await?;

        // A daemon that watched its own address change cannot be a clone, so don't delay its restart.
        if original.is_none()
            && !state.has_moved_running
            && let Some(former) = state.moved_from
            && let Some(saved) = worker::load_assignment(&config.data_dir, node).await
            && !saved.is_for(state.addresses.control.advertised)
        {
            let waiting = wording().suspected_clone(former);
            let time_limit = if self.has_failed_with(&waiting) {
                SILENCE_TIMEOUT
            } else {
                PROBE_TIMEOUT
            };

            // The daemon's answer proves that the original is running. The kernel's answer alone only makes
            // us wait.
            let (has_network, has_daemon) = tokio::join!(
                has_network_at_former_host(state, &saved, time_limit),
                runs_at(former, config, credentials, &saved),
            );
            if has_daemon {
                save_verdict(&config.data_dir, former).await;
                original = Some(former);
            } else if has_network {
                return Err(unavailable(waiting));
            }
        }

        let finding = original.map(|original| describe(&config.data_dir, original));
        let previous = transition.note_clone_check(finding.clone());
        let (Some(original), Some(finding)) = (original, finding) else {
            return Ok(());
        };

        // The start is retried every second, but one task is enough to report.
        if previous.is_none() {
            let report = self.unowned().report_clone(original, credentials.clone());
            self.inner.tasks.spawn("clone report", report);
        }
        Err(unavailable(finding.to_string()))
    }

    /// `None` if this host is not known to be a clone.
    pub(super) fn clone_finding(&self) -> Option<Finding> {
        self.inner.membership.clone_finding()
    }

    /// Tells the managers and the original about this clone, for as long as it is one.
    async fn report_clone(self, original: IpAddr, credentials: Credentials) {
        let config = &self.inner.config;
        let id = credentials.identity.subject().node_id;

        while self.clone_finding().is_some() {
            if let Some(saved) = worker::load_assignment(&config.data_dir, id).await {
                let reports = worker::manager_addresses(&saved)
                    .into_iter()
                    .map(|addr| credentials.dial(addr, &Hello::Duplicate));
                let probe = runs_at(original, config, &credentials, &saved);
                tokio::join!(join_all(reports), probe);
            }
            sleep(Pace::ROUND).await;
        }
    }
}

/// Returns the original's address when an active node turns out to be a clone.
pub(super) async fn wait_for_original(config: &NodeConfig, node: &ActiveNode) -> IpAddr {
    let mut verdict = node.worker.watch_original();
    let told_by_leader = verdict.wait_until(Option::is_some);

    tokio::select! {
        Some(original) = told_by_leader => original,
        Some(original) = watch_former_address(config, node) => original,
        else => pending().await,
    }
}

fn describe(data_dir: &Path, original: IpAddr) -> Finding {
    Finding::new(
        Cause::DuplicateNode,
        format!(
            "this host is a clone of the node at {original}: it has a copy of that node's data \
             directory, and is refused as a duplicate"
        ),
        wording().reset_this_clone(&verdict_file(data_dir).display()),
    )
}

/// Whether the kernel at the address in `saved` still has this node's data plane, and so may be running its
/// tasks. An unrelated host that has taken over the address does not respond.
async fn has_network_at_former_host(
    state: &StateFile,
    saved: &Assignment,
    time_limit: Duration,
) -> bool {
    let own = saved.nodes.iter().find(|node| node.id == saved.node);
    let Some(former) = own.and_then(|node| node.data_path_addr.or(node.addr)) else {
        return false;
    };

    // This host's own kernel answers if only the address of the control plane has changed.
    let data_path = state.addresses.data_path;
    if former == data_path.advertised || is_local(former).await {
        return false;
    }

    let vtep = SocketAddr::new(former, saved.data_path_port);
    let answer = wait_for_presence(saved.node.as_str(), data_path.local, vtep);
    matches!(timeout(time_limit, answer).await, Ok(Ok(())))
}

async fn is_local(addr: IpAddr) -> bool {
    UdpSocket::bind((addr, 0)).await.is_ok()
}

/// Probes the node's old address and returns it once the original shows up there. Returns `None` if the node
/// has never moved.
async fn watch_former_address(config: &NodeConfig, node: &ActiveNode) -> Option<IpAddr> {
    let former = node.state.moved_from?;

    loop {
        if let Some(assignment) = node.assignment()
            && runs_at(former, config, &node.credentials(), &assignment).await
        {
            return Some(former);
        }
        sleep(Pace::ROUND).await;
    }
}

/// Whether a node with our identity responds at `addr`.
async fn runs_at(
    addr: IpAddr,
    config: &NodeConfig,
    credentials: &Credentials,
    assignment: &Assignment,
) -> bool {
    // If this host has regained its old address, we would reach our own manager and mistake it for the original.
    if is_local(addr).await {
        return false;
    }

    // An old copy's gossip keys may have been rotated out, but a manager can still be recognized by its
    // certificate.
    let is_manager = assignment
        .managers
        .iter()
        .any(|(id, _)| *id == assignment.node);
    let as_manager = async {
        let manager = SocketAddr::new(addr, credentials.addresses.port);
        is_manager && credentials.identify(manager).await == Some(assignment.node)
    };

    let member = SocketAddr::new(addr, config.gossip_port);
    let source = credentials.addresses.control.local;
    tokio::select! {
        true = as_manager => true,
        Ok(()) = ping_own_name(source, member, assignment) => true,
        () = sleep(PROBE_TIMEOUT) => false,
    }
}

/// Pings `member` until a gossip member with this node's name replies.
#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
async fn ping_own_name(
    source: IpAddr,
    member: SocketAddr,
    assignment: &Assignment,
) -> io::Result<()> {
    let name = NodeName::new(assignment.node.as_str()).map_err(io::Error::other)?;
    let mut gossip = Config::new(name, Profile::Fast);
    gossip.keys = crate::gossip::keys(assignment);
    let probe = NameProbe::new(&gossip, u64::from_be_bytes(clock::random()));

    let socket = UdpSocket::bind((source, 0)).await?;
    socket.connect(member).await?;
    let mut buffer = vec![0; gossip.max_datagram_len];
    loop {
        socket.send(probe.datagram()).await?;
        if let Ok(len) = timeout(RESEND_INTERVAL, socket.recv(&mut buffer)).await
            && probe.is_reply(&buffer[..len?])
        {
            return Ok(());
        }
    }
}

/// Loads the original's address if this host is a known clone. An unreadable file is an error, because
/// starting anyway could displace the original.
async fn load_verdict(data_dir: &Path) -> Result<Option<IpAddr>, RequestError> {
    let file = verdict_file(data_dir);
    let Some(bytes) = files::with(&file, files::sync::read)
        .await
        .map_err(cannot("read whether this host is a clone"))?
    else {
        return Ok(None);
    };

    let original = String::from_utf8_lossy(&bytes).trim().parse();
    original
        .map(Some)
        .map_err(|error| host_problem(format!("cannot parse {}: {error}", file.display())))
}

pub(super) async fn save_verdict(data_dir: &Path, original: IpAddr) {
    let file = verdict_file(data_dir);
    if let Err(error) = files::replace(&file, format!("{original}\n").into(), 0o644).await {
        tracing::warn!(file = %file.display(), %error, "cannot record that this host is a clone");
    }
}
