# promtool test rules heddle.rules.test.yml
rule_files:
  - heddle.rules.yml
evaluation_interval: 1m

tests:
  - name: healthy cluster
    interval: 1m
    input_series:
      - {series: 'up{job="heddle",instance="n1"}', values: '1x60'}
      - {series: 'heddle_raft_leader{job="heddle",instance="n1"}', values: '1x60'}
      - {series: 'heddle_raft_leader{job="heddle",instance="n2"}', values: '0x60'}
      - {series: 'heddle_manager_connected{job="heddle",instance="n1"}', values: '1x60'}
      - {series: 'heddle_peers{job="heddle",instance="n1",state="dead"}', values: '0x60'}
      - {series: 'heddle_problems{job="heddle",instance="n1",code="gateway-as-client",severity="advice"}', values: '1x60'}
      - {series: 'heddle_unapplied_owners{job="heddle",instance="n1"}', values: '0x60'}
      - {series: 'heddle_repairs_total{job="heddle",instance="n1",kind="route"}', values: '0+1x60'}
      - {series: 'heddle_service_backends{job="heddle",instance="n1",network="net",service="web",state="used"}', values: '0x60'}
      - {series: 'heddle_service_backends{job="heddle",instance="n2",network="net",service="web",state="used"}', values: '1x60'}
      - {series: 'heddle_network_free_addresses{job="heddle",instance="n1",network="net"}', values: '200x60'}
      - {series: 'heddle_conntrack_entries{job="heddle",instance="n1",netns="host"}', values: '5x60'}
      - {series: 'heddle_conntrack_entries{job="heddle",instance="n1",netns="workloads"}', values: '500x60'}
      - {series: 'heddle_conntrack_entries_limit{job="heddle",instance="n1"}', values: '1000x60'}
      - {series: 'heddle_nat_failed_packets_total{job="heddle",instance="n1",netns="host"}', values: '0+1x60'}
      - {series: 'heddle_neighbor_entries{job="heddle",instance="n1",family="ipv4"}', values: '500x60'}
      - {series: 'heddle_neighbor_entries_limit{job="heddle",instance="n1",family="ipv4"}', values: '1024x60'}
      - {series: 'heddle_bpf_map_entries{job="heddle",instance="n1",map="service_clients"}', values: '500x60'}
      - {series: 'heddle_bpf_map_entries_limit{job="heddle",instance="n1",map="service_clients"}', values: '1024x60'}
      - {series: 'heddle_network_dropped_packets_total{job="heddle",instance="n1",network="net",reason="link"}', values: '0+5x60'}
      - {series: 'heddle_certificate_expiry_timestamp_seconds{job="heddle",instance="n1",certificate="node"}', values: '7776000x60'}
      - {series: 'heddle_raft_write_duration_seconds_bucket{job="heddle",instance="n1",le="0.01"}', values: '0+60x60'}
      - {series: 'heddle_raft_write_duration_seconds_bucket{job="heddle",instance="n1",le="+Inf"}', values: '0+60x60'}
      - {series: 'heddle_convergence_duration_seconds_bucket{job="heddle",instance="n1",le="0.1"}', values: '0+60x60'}
      - {series: 'heddle_convergence_duration_seconds_bucket{job="heddle",instance="n1",le="+Inf"}', values: '0+60x60'}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 50m, exp_samples: []}

  - name: every alert fires
    interval: 1m
    input_series:
      - {series: 'up{job="heddle",instance="n1"}', values: '0x60'}
      - {series: 'heddle_raft_leader{job="heddle",instance="n2"}', values: '0x60'}
      - {series: 'heddle_manager_connected{job="heddle",instance="n2"}', values: '0x60'}
      - {series: 'heddle_peers{job="heddle",instance="n2",state="dead"}', values: '1x60'}
      - {series: 'heddle_data_path_impaired_info{job="heddle",instance="n2",peer="n3",reason="no reply through VXLAN"}', values: '1x60'}
      # n2 lists no problems, so n1 cannot vouch for its services.
      - {series: 'heddle_build_info{job="heddle",instance="n1"}', values: '1x60'}
      - {series: 'heddle_build_info{job="heddle",instance="n2"}', values: '1x60'}
      - {series: 'heddle_problems{job="heddle",instance="n1",code="service-down",severity="outage"}', values: '0x60'}
      - {series: 'heddle_unapplied_owners{job="heddle",instance="n2"}', values: '2x60'}
      - {series: 'heddle_repairs_total{job="heddle",instance="n2",kind="route"}', values: '0+10x60'}
      - {series: 'heddle_service_backends{job="heddle",instance="n2",network="net",service="web",state="used"}', values: '0x60'}
      - {series: 'heddle_service_backends{job="heddle",instance="n2",network="net",service="web",state="unhealthy"}', values: '1x60'}
      - {series: 'heddle_service_last_resort_backends{job="heddle",instance="n2",network="net",service="api"}', values: '1x60'}
      - {series: 'heddle_network_free_addresses{job="heddle",instance="n2",network="net"}', values: '3x60'}
      - {series: 'heddle_conntrack_entries{job="heddle",instance="n2",netns="host"}', values: '5x60'}
      - {series: 'heddle_conntrack_entries{job="heddle",instance="n2",netns="workloads"}', values: '950x60'}
      - {series: 'heddle_conntrack_entries_limit{job="heddle",instance="n2"}', values: '1000x60'}
      - {series: 'heddle_nat_failed_packets_total{job="heddle",instance="n2",netns="host"}', values: '0+60x60'}
      - {series: 'heddle_neighbor_entries{job="heddle",instance="n2",family="ipv4"}', values: '950x60'}
      - {series: 'heddle_neighbor_entries_limit{job="heddle",instance="n2",family="ipv4"}', values: '1024x60'}
      - {series: 'heddle_bpf_map_entries{job="heddle",instance="n2",map="service_clients"}', values: '950x60'}
      - {series: 'heddle_bpf_map_entries_limit{job="heddle",instance="n2",map="service_clients"}', values: '1024x60'}
      - {series: 'heddle_network_dropped_packets_total{job="heddle",instance="n2",network="net",reason="forged_ip"}', values: '0+5x60'}
      - {series: 'heddle_certificate_expiry_timestamp_seconds{job="heddle",instance="n2",certificate="node"}', values: '867600x60'}
      - {series: 'heddle_raft_write_duration_seconds_bucket{job="heddle",instance="n2",le="0.5"}', values: '0+1x60'}
      - {series: 'heddle_raft_write_duration_seconds_bucket{job="heddle",instance="n2",le="1"}', values: '0+60x60'}
      - {series: 'heddle_raft_write_duration_seconds_bucket{job="heddle",instance="n2",le="+Inf"}', values: '0+60x60'}
      - {series: 'heddle_convergence_duration_seconds_bucket{job="heddle",instance="n2",le="10"}', values: '0+1x60'}
      - {series: 'heddle_convergence_duration_seconds_bucket{job="heddle",instance="n2",le="+Inf"}', values: '0+60x60'}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 62m
        exp_samples:
          - {labels: '{alertname="HeddleBPFMapFull"}', value: 1}
          - {labels: '{alertname="HeddleCertificateEnds"}', value: 1}
          - {labels: '{alertname="HeddleChangesSlow"}', value: 1}
          - {labels: '{alertname="HeddleConntrackFull"}', value: 1}
          - {labels: '{alertname="HeddleDaemonDown"}', value: 1}
          - {labels: '{alertname="HeddleDataPathImpaired"}', value: 1}
          - {labels: '{alertname="HeddleDiskSlow"}', value: 1}
          - {labels: '{alertname="HeddleForgery"}', value: 1}
          - {labels: '{alertname="HeddleKernelNotAsWanted"}', value: 1}
          - {labels: '{alertname="HeddleNATFails"}', value: 1}
          - {labels: '{alertname="HeddleNeighborTableFull"}', value: 1}
          - {labels: '{alertname="HeddleNetworkFull"}', value: 1}
          - {labels: '{alertname="HeddleNoLeader"}', value: 1}
          - {labels: '{alertname="HeddleNoManager"}', value: 1}
          - {labels: '{alertname="HeddleNodeDead"}', value: 1}
          - {labels: '{alertname="HeddleRepairsGoOn"}', value: 1}
          - {labels: '{alertname="HeddleServiceDown"}', value: 1}
          - {labels: '{alertname="HeddleServiceLastResort"}', value: 1}
    alert_rule_test:
      - alertname: HeddleNetworkFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: heddle, network: net}
            exp_annotations:
              summary: Network net has 3 free addresses left
              description: "Add a subnet with `heddle network update net --subnet PREFIX`."

  - name: failing connections page at once, and a cause that they have raised after a minute
    interval: 1m
    input_series:
      - {series: 'heddle_problems{job="heddle",instance="n1",code="connections-failing",severity="outage"}', values: '1x9'}
      - {series: 'heddle_failing_destinations{job="heddle",instance="n1",code="connections-failing",severity="outage",network="a",destination="db"}', values: '1x9'}
      - {series: 'heddle_problems{job="heddle",instance="n1",code="node-unreachable",severity="outage"}', values: '1x9'}
      # No client of these has failed.
      - {series: 'heddle_problems{job="heddle",instance="n2",code="connections-failing",severity="warning"}', values: '1x9'}
      - {series: 'heddle_problems{job="heddle",instance="n2",code="parent-down",severity="outage"}', values: '1x9'}
      - {series: 'heddle_problems{job="heddle",instance="n2",code="kernel-state",severity="outage"}', values: '1x9'}
    promql_expr_test:
      - expr: 'count by (alertname, code) (ALERTS{alertstate="firing"})'
        eval_time: 0m
        exp_samples:
          - {labels: '{alertname="HeddleOutage",code="connections-failing"}', value: 1}
      - expr: 'count by (alertname, code) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="HeddleOutage",code="connections-failing"}', value: 1}
          - {labels: '{alertname="HeddleOutage",code="node-unreachable"}', value: 1}
          - {labels: '{alertname="HeddleOutage",code="parent-down"}', value: 1}
          - {labels: '{alertname="HeddleProblem",code="connections-failing"}', value: 1}

  - name: each destination has its own alert
    interval: 1m
    input_series:
      - {series: 'heddle_problems{job="heddle",instance="n1",code="connections-failing",severity="outage"}', values: '1 1 2x7'}
      - {series: 'heddle_failing_destinations{job="heddle",instance="n1",code="connections-failing",severity="outage",network="a",destination="traces"}', values: '1x9'}
      # The cause of db's failure gets an entry of its own.
      - {series: 'heddle_failing_destinations{job="heddle",instance="n1",code="connections-failing",severity="outage",network="b",destination="db"}', values: '_ _ 1 stale'}
      - {series: 'heddle_failing_destinations{job="heddle",instance="n1",code="restart-loop",severity="outage",network="b",destination="db"}', values: '_ _ _ 1x6'}
      - {series: 'heddle_failing_destinations{job="heddle",instance="n1",code="service-down",severity="outage",network="b",destination="web"}', values: '1x9'}
      - {series: 'heddle_problems{job="heddle",instance="n1",code="connections-failing",severity="warning"}', values: '1x9'}
      - {series: 'heddle_failing_destinations{job="heddle",instance="n1",code="connections-failing",severity="warning",network="b",destination="spare"}', values: '1x9'}
      - {series: 'heddle_problems{job="heddle",instance="n1",code="disk-space",severity="warning"}', values: '1x9'}
      # Beyond the limit.
      - {series: 'heddle_failing_destinations{job="heddle",instance="n1",code="connections-failing",severity="outage"}', values: '_x8 3'}
    promql_expr_test:
      - expr: 'count by (destination) (ALERTS{alertname="HeddleOutage"})'
        eval_time: 1m
        exp_samples: [{labels: '{destination="traces"}', value: 1}]
      - expr: 'count by (destination) (ALERTS_FOR_STATE{alertname="HeddleOutage"} == 120)'
        eval_time: 4m
        exp_samples: [{labels: '{destination="db"}', value: 1}]
      - expr: 'count by (destination) (ALERTS{alertname="HeddleOutage"})'
        eval_time: 8m
        exp_samples: [{labels: '{destination="traces"}', value: 1}, {labels: '{destination="db"}', value: 1}, {labels: '{}', value: 1}]
      - expr: 'count by (code, destination) (ALERTS{alertname="HeddleProblem",alertstate="firing"})'
        eval_time: 6m
        exp_samples: [{labels: '{code="connections-failing",destination="spare"}', value: 1}, {labels: '{code="disk-space"}', value: 1}]
    alert_rule_test:
      - alertname: HeddleOutage
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, confirmed: "true", job: heddle, code: connections-failing, network: a, destination: traces}
            exp_annotations: {summary: "Requests fail: traces in network a", description: &look "For the cause, the clients and the remedy, run this on a manager: heddle doctor --cluster"}
          - exp_labels: {severity: critical, confirmed: "true", job: heddle, code: connections-failing, network: b, destination: db}
            exp_annotations: {summary: "Requests fail: db in network b", description: *look}

  - name: a hook that fails or is missing has one alert, and a provider's brief refusal has none
    interval: 1m
    input_series:
      - {series: 'heddle_problems{job="heddle",instance="n1",code="hook-failing",severity="warning"}', values: '1 stale _ 1x9'}
      - {series: 'heddle_problems{job="heddle",instance="n2",code="hook-missing",severity="warning"}', values: '1x12'}
    promql_expr_test:
      - expr: 'count by (alertname, code) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="HeddleHookFailing",code="hook-missing"}', value: 1}
      - expr: 'count by (alertname, code) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HeddleHookFailing",code="hook-failing"}', value: 1}
          - {labels: '{alertname="HeddleHookFailing",code="hook-missing"}', value: 1}

  - name: a service whose only backend's node is dead is named
    interval: 1m
    input_series:
      - {series: 'heddle_build_info{job="heddle",instance="n1"}', values: '1x9'}
      - {series: 'heddle_problems{job="heddle",instance="n1",code="service-down",severity="outage"}', values: '0x9'}
      - {series: 'heddle_service_problem_info{job="heddle",instance="n1",network="net",service="db",severity="outage"}', values: '1x9'}
      - {series: 'heddle_service_problem_info{job="heddle",instance="n1",network="net",service="unused",severity="warning"}', values: '1x9'}
      - {series: 'heddle_service_problem_info{job="heddle",instance="n1",network="net",service="starting",severity="advice"}', values: '1x9'}
      # Only n1 cannot reach this one.
      - {series: 'heddle_service_problem_info{job="heddle",instance="n1",network="net",service="web",severity="outage"}', values: '1x9'}
      - {series: 'heddle_service_backends{job="heddle",instance="n2",network="net",service="web",state="used"}', values: '1x9'}
    promql_expr_test:
      - expr: 'count by (alertname, service) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="HeddleServiceDown",service="db"}', value: 1}
          - {labels: '{alertname="HeddleServiceLastResort",service="unused"}', value: 1}

  - name: a drained node reboots before its next scrape, and stays away
    interval: 1m
    input_series:
      - {series: 'up{job="heddle",instance="10.0.0.2:5380"}', values: '1 0x70'}
      - {series: 'heddle_node_info{job="heddle",instance="10.0.0.2:5380",name="n2"}', values: '1 stale'}
      - {series: 'heddle_peers{job="heddle",instance="10.0.0.1:5380",state="dead"}', values: '0 1x70'}
      - {series: 'heddle_drained_peer_info{job="heddle",instance="10.0.0.1:5380",peer="n2",state="dead"}', values: '_ 1x70'}
      - {series: 'heddle_data_path_impaired_info{job="heddle",instance="10.0.0.1:5380",peer="n2",reason="no reply"}', values: '_ 1x70'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[1h])', eval_time: 59m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="HeddleNodeDead"}', value: 1}

  - name: another node dies beside a drained one
    interval: 1m
    input_series:
      - {series: 'up{job="heddle",instance="10.0.0.2:5380"}', values: '1 0x9'}
      - {series: 'up{job="heddle",instance="10.0.0.3:5380"}', values: '1 0x9'}
      - {series: 'heddle_node_info{job="heddle",instance="10.0.0.2:5380",name="n2"}', values: '1 stale'}
      - {series: 'heddle_node_info{job="heddle",instance="10.0.0.3:5380",name="n3"}', values: '1 stale'}
      - {series: 'heddle_peers{job="heddle",instance="10.0.0.1:5380",state="dead"}', values: '0 2x9'}
      - {series: 'heddle_drained_peer_info{job="heddle",instance="10.0.0.1:5380",peer="n2",state="dead"}', values: '_ 1x9'}
      # A second Prometheus has scraped the same.
      - {series: 'heddle_peers{job="heddle",instance="10.0.0.1:5380",state="dead",replica="b"}', values: '0 2x9'}
      - {series: 'heddle_drained_peer_info{job="heddle",instance="10.0.0.1:5380",peer="n2",state="dead",replica="b"}', values: '_ 1x9'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="HeddleDaemonDown",instance="10.0.0.3:5380"}', value: 1}
          - {labels: '{alertname="HeddleNodeDead"}', value: 1}
