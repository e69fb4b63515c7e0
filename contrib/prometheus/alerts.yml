# Alert rules for the nodes of one swarm, which Prometheus scrapes in the job "swarm". See docs/handbook/metrics.md.
groups:
  - name: swarm
    rules:
      - alert: SwarmDaemonUnreachable
        expr: up{job="swarm"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The daemon at {{ $labels.instance }} does not answer"
          description: "Run `systemctl status swarm-bin` on that host."

      - alert: SwarmNodeCannotStart
        expr: swarm_node_state{state=~"locked|error"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The node at {{ $labels.instance }} is in the state {{ $labels.state }}"
          description: "A locked node needs `swarm-bin swarm unlock`. `swarm-bin info` shows an error."

      - alert: SwarmNodeHasProblem
        expr: swarm_findings > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The node at {{ $labels.instance }} reports {{ $labels.cause }}"
          description: "`swarm-bin doctor` names the objects and the remedy."

      - alert: SwarmHasNoLeader
        expr: max by (job) (swarm_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No manager knows a leader, so failed tasks are not replaced"
          description: "Start the managers again until more than half of them run and reach each other."

      - alert: SwarmManagerUnreachable
        expr: max by (job) (swarm_raft_unreachable_voters) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} managers do not answer the leader"
          description: "`swarm-bin node ls` names them. Repair or demote them before the quorum is lost."

      - alert: SwarmLeaderChangesOften
        expr: max by (job) (changes(swarm_raft_term[15m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The managers have held {{ $value }} elections in 15 minutes"
          description: "Check the load of the managers, their disks and the network between them."

      - alert: SwarmNodesDown
        expr: max by (job, role) (swarm_nodes{state="down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes with the role {{ $labels.role }} are down"
          description: "`swarm-bin node ls` names them. `swarm-bin node rm NODE` removes one that will not return."

      - alert: SwarmServiceLacksReplicas
        expr: |
          max by (job, service) (swarm_service_running_replicas{mode!="job"})
            < max by (job, service) (swarm_service_desired_replicas)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Only {{ $value }} replicas of {{ $labels.service }} run"
          description: "`swarm-bin service ps {{ $labels.service }}` shows the reason."

      - alert: SwarmServiceDown
        expr: |
          max by (job, service) (swarm_service_running_replicas{mode!="job"}) == 0
            and max by (job, service) (swarm_service_desired_replicas) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No replica of {{ $labels.service }} runs"
          description: "`swarm-bin service ps {{ $labels.service }}` shows the reason."

      - alert: SwarmNetworkAlmostFull
        expr: max by (job, network, family) (swarm_network_used_addresses / swarm_network_addresses) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the addresses of {{ $labels.network }} are used"
          description: "`swarm-bin network grow {{ $labels.network }} SUBNET` adds addresses."

      - alert: SwarmTunnelDown
        expr: count by (job, peer) (swarm_link_up == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes do not reach {{ $labels.peer }} through the tunnel"
          description: "Tasks on these nodes cannot reach each other. `swarm-bin doctor` names the nodes and the port."

      - alert: SwarmDnsFails
        expr: |
          sum by (job, instance) (rate(swarm_dns_queries_total{outcome=~"upstream_failed|overloaded"}[5m]))
            / sum by (job, instance) (rate(swarm_dns_queries_total[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the DNS queries at {{ $labels.instance }} fail"
          description: "Check the servers in /etc/resolv.conf of that host, and those of `--dns`."

      - alert: SwarmDropsPackets
        expr: rate(swarm_dropped_packets_total{reason=~"conntrack|receive_buffer_full|send_queue_full"}[5m]) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The host at {{ $labels.instance }} drops {{ $value | humanize }} packets per second: {{ $labels.reason }}"
          description: "The host is overloaded. For conntrack, raise net.netfilter.nf_conntrack_max."
