//! Raft and gossip metrics.

use std::fmt;

use swarm_node::unstable::{GossipStats, ManagerStats};

use super::writer::{Writer, by};

pub(super) fn write_manager(out: &mut Writer<'_>, manager: &ManagerStats) -> fmt::Result {
    write_raft_group(out, manager)?;
    write_raft_log(out, manager)?;

    let port = &manager.connections;
    let outcomes = [
        ("accepted", port.accepted),
        ("bad_handshake", port.bad_handshake),
        ("timed_out", port.timed_out),
        ("bad_hello", port.bad_hello),
        ("unauthorised", port.unauthorised),
        ("over_limit", port.over_limit),
        ("accept_failed", port.accept_failed),
    ];
    out.counters(
        "swarm_manager_connections",
        "Connections to this manager's port, 2377 by default.",
        by("outcome", outcomes),
    )
}

pub(super) fn write_gossip(out: &mut Writer<'_>, gossip: &GossipStats) -> fmt::Result {
    out.gauges(
        "swarm_gossip_members",
        "Members of the gossip as this node sees them, itself included.",
        by("state", gossip.members.clone()),
    )?;

    let counters = &gossip.counters;
    let datagrams = [
        ("received", counters.datagrams_in),
        ("sent", counters.datagrams_out),
    ];
    out.counters(
        "swarm_gossip_datagrams",
        "Datagrams of the gossip.",
        by("direction", datagrams),
    )?;
    out.counter(
        "swarm_gossip_probes",
        "Probes with which the gossip looks for failed nodes.",
        counters.probes,
    )?;
    out.counter(
        "swarm_gossip_failed_probes",
        "Probes of the gossip without any reply.",
        counters.probes_failed,
    )?;

    let drops = [
        ("undecryptable", counters.undecryptable),
        ("wrong_label", counters.wrong_label),
        ("malformed", counters.malformed),
        ("too_many_streams", counters.streams_refused),
        ("record_refused", counters.records_refused),
    ];
    out.counters(
        "swarm_gossip_dropped_messages",
        "Datagrams, streams and records that the gossip has refused.",
        by("reason", drops),
    )
}

fn write_raft_group(out: &mut Writer<'_>, manager: &ManagerStats) -> fmt::Result {
    let raft = &manager.raft;
    let is_leader = raft.leader == Some(raft.id);
    out.gauge(
        "swarm_raft_has_leader",
        "1 if this manager knows a leader.",
        u32::from(raft.leader.is_some()),
    )?;
    out.gauge(
        "swarm_raft_is_leader",
        "1 if this manager is the leader.",
        u32::from(is_leader),
    )?;
    out.gauge("swarm_raft_term", "The present term of Raft.", raft.term)?;
    out.counter(
        "swarm_raft_elections",
        "Elections that this manager has started.",
        manager.raft_counters.elections,
    )?;

    let learners = raft.members.len().saturating_sub(raft.voters.len());
    out.gauges(
        "swarm_raft_members",
        "Members of the Raft group. A new one is a learner until it has caught up.",
        by(
            "role",
            [("voter", raft.voters.len()), ("learner", learners)],
        ),
    )?;

    // Only the leader knows who is reachable, since followers do not talk to each other.
    if is_leader {
        let unreachable = raft
            .voters
            .iter()
            .filter(|id| raft.reachable.get(id) == Some(&false));
        out.gauge(
            "swarm_raft_unreachable_voters",
            "Voters that do not answer the leader. Only the leader has this metric.",
            unreachable.count(),
        )?;
    }
    Ok(())
}

fn write_raft_log(out: &mut Writer<'_>, manager: &ManagerStats) -> fmt::Result {
    out.gauge(
        "swarm_raft_commit_index",
        "The last entry of the log that this manager knows to be committed.",
        manager.raft.commit,
    )?;
    out.gauge(
        "swarm_raft_applied_index",
        "The last entry of the log that this manager has applied.",
        manager.raft.applied,
    )?;

    // Include the write in progress, so that a stalled disk shows up right away.
    let health = &manager.raft_health;
    out.gauge(
        "swarm_raft_write_duration_seconds",
        "Duration of the last write to the log, or of the present one if that is longer.",
        health.write_time.max(health.disk_wait).as_secs_f64(),
    )
}
