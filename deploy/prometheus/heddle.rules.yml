# Alerting rules for heddle. A "critical" alert affects workloads, or soon will; a "warning" can wait
# for working hours. Run `heddle doctor` on the affected node for a suggested fix.

groups:
  - name: heddle
    rules:
      # The other nodes say which are drained, because a node may reboot before its next scrape. It pages
      # after a day, and HeddleNodeDead warns after an hour.
      - alert: HeddleDaemonDown
        expr: >-
          up{job="heddle"} == 0
          unless on (job, instance) (
          label_replace(last_over_time(heddle_node_info[1d]), "peer", "$1", "name", "(.*)")
          and on (job, peer) heddle_drained_peer_info)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The daemon on {{ $labels.instance }} is not responding
          description: >-
            Its workloads keep running, but their networks are no longer updated. On that node, run: systemctl status heddle

      # One alert for each destination, whose connections a node has already watched fail for 30 seconds.
      # HeddleServiceDown names a service without backends.
      - alert: HeddleOutage
        expr: sum by (job, network, destination) (heddle_failing_destinations{severity="outage", code!="service-down"}) > 0
        labels: {severity: critical, confirmed: "true", code: connections-failing}
        annotations:
          summary: >-
            Requests fail: {{ with $labels.destination }}{{ . }} in network {{ $labels.network }}{{ else }}connections-failing{{ end }}
          description: "For the cause, the clients and the remedy, run this on a manager: heddle doctor --cluster"

      # These two cover every other code that has no alert of its own below.
      - alert: HeddleOutage
        expr: sum by (job, code) (heddle_problems{severity="outage", code!~"connections-failing|service-down|kernel-state|table-full"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Requests fail: {{ $labels.code }}"
          description: "For the cause and the remedy, run this on a manager: heddle doctor --cluster"

      - alert: HeddleProblem
        expr: >-
          sum by (job, code, network, destination) (heddle_failing_destinations{severity="warning", code="connections-failing"}
          or on (job, instance, code) heddle_problems{severity="warning",
          code!~"no-leader|no-manager|node-unreachable|path-impaired|network-full|table-full|certificate-expiring|hook-failing|hook-missing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node reports {{ $labels.code }}{{ with $labels.destination }}: {{ . }} in network {{ $labels.network }}{{ end }}"
          description: "For the cause and the remedy, run this on a manager: heddle doctor --cluster"

      - alert: HeddleNoLeader
        expr: sum by (job) (heddle_raft_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The managers have no Raft leader
          description: >-
            Workloads keep running, but networks, services and leases cannot change. A majority of the
            managers must be able to reach each other. On a manager, run: heddle doctor

      - alert: HeddleHookFailing
        expr: sum by (job, code) (heddle_problems{code=~"hook-failing|hook-missing"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A hook fails, or a manager cannot run it: {{ $labels.code }}"
          description: "Visitors may be sent to a node that is down. On a manager, run: heddle doctor --cluster"

      - alert: HeddleNoManager
        expr: heddle_manager_connected == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach any manager"
          description: "Its workloads keep running, but new ones may not get an address. On that node, run: heddle doctor"

      # A drained node counts once it has been away for an hour.
      - alert: HeddleNodeDead
        expr: >-
          max by (job) (
          max by (job, instance) (heddle_peers{state="dead"}) - count by (job, instance) (max by (job, instance, peer) (
          heddle_drained_peer_info{state="dead"} unless on (job, peer) heddle_drained_peer_info{state="dead"} offset 1h))
          or on (job, instance) heddle_peers{state="dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes are unreachable"
          description: "List them with `heddle node ls`. If a node is permanently gone, remove it with `heddle node rm`."

      - alert: HeddleDataPathImpaired
        expr: count by (job, peer, reason) (heddle_data_path_impaired_info unless on (job, peer) heddle_drained_peer_info{state="dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes avoid {{ $labels.peer }}: {{ $labels.reason }}"
          description: "Its workloads are used only if there are no others. On that node, run: heddle doctor"

      - alert: HeddleKernelNotAsWanted
        expr: heddle_unapplied_owners > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} networks or endpoints on {{ $labels.instance }} are not fully applied to the kernel"
          description: "On that node, run: heddle status"

      - alert: HeddleRepairsGoOn
        expr: sum by (job, instance) (increase(heddle_repairs_total[15m])) > 50
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Another process on {{ $labels.instance }} keeps changing heddle's kernel state
          description: >-
            heddle is repeatedly restoring deleted interfaces, routes or rules. On that node, run: heddle doctor

      # The sum is also 0 while a container is replaced, or while the daemon beside the only active backend
      # restarts. Every daemon then says that no service is down, unless it cannot list its problems.
      # If the backends' nodes are dead, only the other nodes can name the service.
      - alert: HeddleServiceDown
        expr: >-
          sum by (job, network, service) (heddle_service_backends{state="used"}) == 0
          unless on (job)
          count by (job) (sum by (job, instance) (heddle_problems{code="service-down"}) == 0) == count by (job) (heddle_build_info)
          or (sum by (job, network, service) (heddle_service_problem_info{severity="outage"})
          unless sum by (job, network, service) (heddle_service_backends{state="used"}) > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Service {{ $labels.service }} in network {{ $labels.network }} has no active backend
          description: "On any node, run: heddle service inspect {{ $labels.service }}"

      - alert: HeddleServiceLastResort
        expr: >-
          sum by (job, network, service) (heddle_service_last_resort_backends) > 0
          or (sum by (job, network, service) (heddle_service_problem_info{severity="warning"})
          unless sum by (job, network, service) (heddle_service_backends{state="used"}) > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Service {{ $labels.service }} in network {{ $labels.network }} has no healthy backend
          description: "On any node, run: heddle service ps {{ $labels.service }}"

      - alert: HeddleNetworkFull
        expr: min by (job, network) (heddle_network_free_addresses) < 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Network {{ $labels.network }} has {{ $value }} free addresses left
          description: "Add a subnet with `heddle network update {{ $labels.network }} --subnet PREFIX`."

      - alert: HeddleConntrackFull
        expr: heddle_conntrack_entries / ignoring (netns) group_left heddle_conntrack_entries_limit > 0.8
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The conntrack table of {{ $labels.netns }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: "New connections are dropped when it is full. On that node, run: heddle doctor"

      - alert: HeddleNATFails
        expr: increase(heddle_nat_failed_packets_total[5m]) > 10
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: NAT finds no free source port in {{ $labels.netns }} on {{ $labels.instance }}
          description: "New connections to one destination are slow or fail. On that node, run: heddle doctor"

      - alert: HeddleNeighborTableFull
        expr: heddle_neighbor_entries / heddle_neighbor_entries_limit > 0.9
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The {{ $labels.family }} neighbor table on {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: "Workloads lose connectivity when it is full. On that node, run: heddle doctor"

      - alert: HeddleBPFMapFull
        expr: heddle_bpf_map_entries / heddle_bpf_map_entries_limit > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The eBPF map {{ $labels.map }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: "Traffic takes a slower path when it is full. On that node, run: heddle doctor"

      - alert: HeddleForgery
        expr: sum by (job, instance, network, reason) (increase(heddle_network_dropped_packets_total{reason=~"forged_.*"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A workload in {{ $labels.network }} on {{ $labels.instance }} is sending spoofed packets
          description: "`heddle status` on that node names the workload. If it needs additional addresses, allow them explicitly."

      - alert: HeddleCertificateEnds
        expr: heddle_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.certificate }} certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: >-
            A node certificate is renewed after 45 of its 90 days if a manager is reachable; run heddle doctor
            on that node. To replace the CA certificate, run: heddle ca rotate

      - alert: HeddleDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(heddle_raft_write_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Raft log writes on manager {{ $labels.instance }} take {{ $value | humanizeDuration }}
          description: If a write takes more than 0.75 seconds, another manager takes over as leader.

      - alert: HeddleChangesSlow
        expr: histogram_quantile(0.9, sum by (job, le) (rate(heddle_convergence_duration_seconds_bucket[10m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 10% of changes take more than {{ $value | humanizeDuration }} to reach all nodes
          description: A node is overloaded, or there is packet loss between nodes.
