//! Goals for the results.

/// The goal of a row: its median has to reach `must` and should reach `aim`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Goal {
    pub(crate) row: &'static str,
    pub(crate) must: f64,
    pub(crate) aim: f64,
}

/// Which limit of a goal a median reaches.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum GoalResult {
    Missed,
    Must,
    Aim,
}

impl Goal {
    /// All goals. Ratios to Docker's results are computed for the same underlay.
    pub(crate) const ALL: &[Self] = &[
        Self::new("swarm/tcp_bulk/vs_docker", 1.05, 1.2),
        Self::new("swarm/pps64/vs_docker", 1.25, 1.5),
        Self::new("swarm/tcp_rr/vs_docker", 1.25, 1.5),
        Self::new("swarm/tcp_connect/vs_docker", 1.25, 1.5),
        Self::new("embedded/tcp_bulk/vs_docker", 1.05, 1.2),
        Self::new("embedded/pps64/vs_docker", 1.25, 1.5),
        Self::new("embedded/tcp_rr/vs_docker", 1.25, 1.5),
        Self::new("embedded/tcp_connect/vs_docker", 1.25, 1.5),
        Self::new("swarm_vip/tcp_bulk/vs_docker", 1.35, 2.0),
        Self::new("swarm_vip/pps64/vs_docker", 1.9, 2.0),
        Self::new("swarm_vip/tcp_rr/vs_docker", 1.7, 2.0),
        Self::new("swarm_vip/tcp_connect/vs_docker", 1.55, 2.0),
        Self::new("swarm_mesh/tcp_bulk/vs_docker", 1.0, 1.2),
        Self::new("swarm_mesh/tcp_rr/vs_docker", 1.0, 1.2),
        Self::new("swarm_mesh/tcp_connect/vs_docker", 1.0, 1.2),
        Self::new("swarm_rules/tcp_bulk/vs_docker", 0.97, 1.1),
        Self::new("swarm_rules/pps64/vs_docker", 0.97, 1.1),
        Self::new("swarm_rules/tcp_rr/vs_docker", 0.97, 1.1),
        Self::new("swarm_rules/tcp_connect/vs_docker", 0.97, 1.1),
        Self::new("swarm_vip_rules/tcp_bulk/vs_docker", 1.05, 1.1),
        Self::new("swarm_vip_rules/pps64/vs_docker", 1.2, 1.3),
        Self::new("swarm_vip_rules/tcp_rr/vs_docker", 1.2, 1.3),
        Self::new("swarm_vip_rules/tcp_connect/vs_docker", 1.2, 1.3),
        Self::new("swarm_uplink/tcp_bulk/vs_rules", 0.95, 1.0),
        Self::new("swarm_uplink/pps64/vs_rules", 0.95, 1.0),
        Self::new("swarm_uplink/tcp_rr/vs_rules", 0.95, 1.0),
        Self::new("swarm_uplink/tcp_connect/vs_rules", 0.95, 1.0),
        Self::new("swarm_encrypted/flood_per_round_trip", 0.5, 0.1),
        Self::new("swarm_encrypted/busiest_thread", 70.0, 55.0),
        Self::new("swarm_local_encrypted/tcp_bulk/vs_docker", 0.85, 1.0),
        Self::new("swarm_local_encrypted/pps64/vs_docker", 0.85, 1.0),
        Self::new("swarm_local_encrypted/tcp_rr/vs_docker", 0.85, 1.0),
        Self::new("swarm_local_encrypted/tcp_connect/vs_docker", 0.85, 1.0),
        Self::new("kernel_plane/tcp_bulk/vs_uncounted", 0.97, 1.0),
        Self::new("kernel_plane/tcp_connect/vs_uncounted", 0.97, 1.0),
        Self::new("kernel_plane_policy/tcp_bulk/vs_kernel_plane", 0.9, 0.97),
        Self::new("kernel_plane_policy/tcp_connect/vs_kernel_plane", 0.8, 0.95),
        Self::new(
            "kernel_plane_policy_1000/tcp_connect/vs_one_client",
            0.95,
            1.0,
        ),
        Self::new("policy/all_nodes", 1000.0, 200.0),
        Self::new("soak/repeated_syns", 0.0, 0.0),
        Self::new("change/all_nodes", 100.0, 30.0),
        Self::new("idle/daemon_cpu", 20.0, 5.0),
        Self::new("monitoring/watched_cpu", 1.0, 0.5),
        Self::new("monitoring/worker_cpu", 1.0, 0.5),
        Self::new("monitoring/added_memory", 5.0, 2.0),
        Self::new("restart/term/failed", 0.0, 0.0),
        Self::new("restart/kill/failed", 0.0, 0.0),
        Self::new("restart/term/longest_delay", 5000.0, 200.0),
        Self::new("restart/kill/longest_delay", 5000.0, 200.0),
        Self::new("writes/1000/64/vs_etcd", 2.0, 4.0),
        Self::new("writes/1000/256/vs_etcd", 2.6, 4.0),
        Self::new("writes/100000/64/vs_etcd", 2.0, 4.0),
        Self::new("writes/100000/256/vs_etcd", 2.5, 5.0),
        Self::new("store/writes/vs_etcd", 3.0, 4.0),
        Self::new("store/concurrent_reads/vs_manager", 3.0, 1.5),
        Self::new("store/watch/all_nodes", 100.0, 20.0),
        Self::new("store/idle_traffic/vs_empty", 1.1, 1.0),
        Self::new("store/failover/killed/vs_idle", 1.5, 1.1),
        Self::new("store/failover/silent/vs_idle", 1.5, 1.1),
        Self::new("store/proxy_traffic/vs_idle", 2.0, 1.1),
        Self::new("service_create/first", 3.0, 1.5),
        Self::new("service_create/last", 4.0, 2.0),
        Self::new("manager/memory_per_task", 2.0, 1.0),
        Self::new("manager/restart", 3.0, 1.0),
        Self::new("join/all", 30.0, 8.0),
        Self::new("join/cpu/vs_quarter", 5.0, 3.0),
        Self::new("tasks/running", 20.0, 5.0),
        Self::new("idle/large/cpu", 0.7, 0.2),
        Self::new("idle/traffic/vs_small", 2.0, 1.2),
        Self::new("nodes/declared_down", 0.0, 0.0),
        Self::new("service/cpu/busy_vs_quiet", 1.5, 1.0),
        Self::new("election", 500.0, 250.0),
        Self::new("election/p99", 1000.0, 600.0),
        Self::new("election/silent", 1000.0, 500.0),
        Self::new("election/silent/p99", 1000.0, 600.0),
        Self::new("pause/replaced_tasks", 0.0, 0.0),
        Self::new("pause/failed_requests", 0.0, 0.0),
        Self::new("power_cut/traffic", 2.0, 0.5),
        Self::new("power_cut/tasks", 3.0, 1.0),
        Self::new("hanging_disk/no_writes", 5.0, 2.0),
        Self::new("lost_writes", 0.0, 0.0),
        Self::new("job/alone/cpu/vs_bridge", 1.25, 0.5),
        Self::new("job/workloads/cpu/vs_bridge", 1.25, 0.5),
        Self::new("job/networks/cpu/vs_bridge", 1.25, 0.5),
        Self::new("job/workloads/cpu/vs_alone", 1.5, 1.1),
        Self::new("job/networks/cpu/vs_alone", 1.5, 1.1),
        Self::new("job/burst/first_packet/vs_bridge", 1.0, 0.5),
        Self::new("add/alone/vs_bridge", 1.0, 0.3),
        Self::new("del/alone/vs_bridge", 1.0, 0.3),
        Self::new("add/at_once/vs_bridge", 1.0, 0.3),
        Self::new("del/at_once/vs_bridge", 1.0, 0.3),
        Self::new("add/present/vs_bridge", 1.0, 0.3),
        Self::new("del/present/vs_bridge", 1.0, 0.3),
        Self::new("attach/by_name", 200.0, 50.0),
        Self::new("attach/memory", 100.0, 30.0),
        Self::new("create/two_nodes/vs_docker", 1.0, 0.5),
        Self::new("create/one_node/vs_docker", 1.0, 0.5),
        Self::new("update/failed", 0.0, 0.0),
        Self::new("containers/memory", 45.0, 30.0),
        Self::new("worker/traffic/vs_docker", 1.1, 0.8),
        Self::new("follower/traffic/vs_docker", 1.6, 1.0),
        Self::new("worker/cpu/vs_docker", 1.0, 0.8),
        Self::new("worker/memory/vs_docker", 1.15, 0.8),
        Self::new("failover", 1.0, 0.5),
        Self::new("worker/fsyncs", 10.0, 0.0),
        Self::new("crash_loop/disk/vs_docker", 2.0, 1.0),
        Self::new("logs/service/5000/vs_docker", 0.9, 0.5),
        Self::new("logs/service/50000/vs_docker", 0.9, 0.5),
        Self::new("logs/service_follow/5000/vs_docker", 0.9, 0.5),
        Self::new("logs/service_follow/50000/vs_docker", 0.9, 0.5),
    ];

    const fn new(row: &'static str, must: f64, aim: f64) -> Self {
        Self { row, must, aim }
    }

    /// Returns the goal of a row.
    pub(crate) fn for_row(row: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|goal| goal.row == row)
    }

    /// Whether larger values are better.
    pub(crate) fn is_minimum(&self) -> bool {
        self.aim > self.must
    }

    /// Compares a median with the goal.
    pub(crate) fn evaluate(&self, median: f64) -> GoalResult {
        if self.is_reached(median, self.aim) {
            GoalResult::Aim
        } else if self.is_reached(median, self.must) {
            GoalResult::Must
        } else {
            GoalResult::Missed
        }
    }

    /// Whether a median is at least as good as this limit.
    fn is_reached(&self, median: f64, limit: f64) -> bool {
        if self.is_minimum() {
            median >= limit
        } else {
            median <= limit
        }
    }
}

impl GoalResult {
    /// Symbol in the report's table.
    pub(crate) const fn symbol(self) -> &'static str {
        match self {
            Self::Missed => "✗",
            Self::Must => "✓",
            Self::Aim => "✓ aim",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_are_minimums_or_maximums() {
        let bulk = Goal::for_row("swarm_local_encrypted/tcp_bulk/vs_docker").unwrap();
        assert_eq!(
            [0.84, 0.85, 1.0].map(|ratio| bulk.evaluate(ratio)),
            [GoalResult::Missed, GoalResult::Must, GoalResult::Aim]
        );
        let failover = Goal::for_row("store/failover/killed/vs_idle").unwrap();
        assert_eq!(
            [1.6, 1.5, 1.1].map(|ratio| failover.evaluate(ratio)),
            [GoalResult::Missed, GoalResult::Must, GoalResult::Aim]
        );
        assert_eq!(Goal::for_row("raw/tcp_bulk"), None);
    }
}
