# Tests of rules.yml, which `deploy/prometheus/check` runs with promtool. Every cause of an alert
# needs a test in which it fires, and every metric of a rule needs a series in the first test.
rule_files: [rules.yml]
evaluation_interval: 1m

tests:
  # Counters of failures that are above 0 from the start are older than Prometheus' first scrape.
  - name: a healthy cluster raises no alert in five hours, not even a pending one
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x300'
      - series: 'process_start_time_seconds{job="holdfast", instance="n1"}'
        values: '1000x99 7000x200'
      - series: 'holdfast_oidc_issuers_failing{job="holdfast", instance="n1"}'
        values: '0x300'
      - series: 'holdfast_repairs_total{job="holdfast", instance="n1"}'
        values: '0x99 1x200'
      - series: 'holdfast_hash_mismatches_total{job="holdfast", instance="n1"}'
        values: '0x300'
      - series: 'etcd_server_has_leader{job="holdfast", instance="n1"}'
        values: '1x300'
      - series: 'etcd_server_leader_changes_seen_total{job="holdfast", instance="n1"}'
        values: '1x99 2x200'
      - series: 'etcd_network_active_peers{job="holdfast", instance="n1", Remote="b2"}'
        values: '1x300'
      - series: 'etcd_server_proposals_committed_total{job="holdfast", instance="n1"}'
        values: '15000+60000x300'
      - series: 'etcd_server_proposals_applied_total{job="holdfast", instance="n1"}'
        values: '14990+60000x300'
      - series: 'etcd_server_proposals_applied_total{job="holdfast", instance="n2"}'
        values: '0+60000x300'
      - series: >-
          etcd_network_peer_round_trip_time_seconds_bucket{job="holdfast", instance="n1", To="b2",
          le="0.0016"}
        values: '0+90x300'
      - series: >-
          etcd_network_peer_round_trip_time_seconds_bucket{job="holdfast", instance="n1", To="b2",
          le="0.0032"}
        values: '0+100x300'
      - series: >-
          etcd_network_peer_round_trip_time_seconds_bucket{job="holdfast", instance="n1", To="b2",
          le="+Inf"}
        values: '0+100x300'
      - series: 'holdfast_peer_dropped_messages_total{job="holdfast", instance="n1", To="b2"}'
        values: '9x300'
      - series: 'holdfast_peer_refused_total{job="holdfast", instance="n1", reason="not_met"}'
        values: '_x100 2x200'
      - series: 'holdfast_peer_refused_total{job="holdfast", instance="n1", reason="certificate"}'
        values: '4x300'
      - series: 'holdfast_raft_messages_refused_total{job="holdfast", instance="n1"}'
        values: '0x300'
      - series: 'etcd_network_snapshot_send_failures{job="holdfast", instance="n1", To="b2"}'
        values: '5x300'
      - series: 'etcd_network_snapshot_receive_failures{job="holdfast", instance="n1", From="b2"}'
        values: '_x100 1x200'
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Put",
          grpc_code="OK"}
        values: '0+6000x300'
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Put",
          grpc_code="Unavailable"}
        values: '0+1x300'
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="UserAdd",
          grpc_code="FailedPrecondition"}
        values: '0+1x300'
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Txn",
          grpc_code="OK"}
        values: '0x300'
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Txn",
          grpc_code="Internal"}
        values: '0x300'
      - series: >-
          grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_method="Put",
          le="0.005"}
        values: '0+90x300'
      - series: >-
          grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_method="Put",
          le="0.01"}
        values: '0+100x300'
      - series: >-
          grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_method="Put",
          le="+Inf"}
        values: '0+100x300'
      - series: >-
          grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_method="Lock",
          le="5"}
        values: '0+0x300'
      - series: >-
          grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_method="Lock",
          le="10"}
        values: '0+100x300'
      - series: >-
          grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_method="Lock",
          le="+Inf"}
        values: '0+100x300'
      - series: 'etcd_server_proposals_failed_total{job="holdfast", instance="n1"}'
        values: '0+1x300'
      - series: 'holdfast_connections_refused_total{job="holdfast", instance="n1", reason="silent"}'
        values: '2x300'
      - series: 'process_open_fds{job="holdfast", instance="n1"}'
        values: '500x300'
      - series: 'process_max_fds{job="holdfast", instance="n1"}'
        values: '65536x300'
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="n1", le="0.004"}
        values: '0+90x300'
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="n1", le="0.008"}
        values: '0+100x300'
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="n1", le="+Inf"}
        values: '0+100x300'
      - series: >-
          etcd_disk_backend_commit_duration_seconds_bucket{job="holdfast", instance="n1",
          le="0.016"}
        values: '0+90x300'
      - series: >-
          etcd_disk_backend_commit_duration_seconds_bucket{job="holdfast", instance="n1",
          le="0.032"}
        values: '0+100x300'
      - series: >-
          etcd_disk_backend_commit_duration_seconds_bucket{job="holdfast", instance="n1", le="+Inf"}
        values: '0+100x300'
      - series: 'holdfast_staged_bytes{job="holdfast", instance="n1"}'
        values: '16000000x300'
      - series: 'holdfast_disk_low{job="holdfast", instance="n1"}'
        values: '0x300'
      - series: 'holdfast_hash_mismatches_total{job="holdfast", instance="n1"}'
        values: '0x300'
      - series: 'holdfast_default_tenant_size_bytes{job="holdfast", instance="n1"}'
        values: '0+20000000x10 200000000x289'
      - series: 'holdfast_default_tenant_quota_bytes{job="holdfast", instance="n1"}'
        values: '2147483648x300'
      - series: 'etcd_debugging_server_alarms{job="holdfast", instance="n1"}'
        values: '_x300'
      - series: 'holdfast_health_problems{job="holdfast", kind="no_space", tenant="acme"}'
        values: '0x300'
      - series: 'holdfast_member_health{job="holdfast", instance="n1", verdict="healthy"}'
        values: '1x300'
      - series: 'holdfast_backup_age_seconds{job="holdfast", instance="n1"}'
        values: '10x300'
      - series: 'holdfast_backup_age_seconds{job="holdfast", instance="n2"}'
        values: 'NaN+0x300'
      - series: 'holdfast_backup_verified_age_seconds{job="holdfast", instance="n1"}'
        values: '0+60x300'
      - series: 'holdfast_backup_verified_age_seconds{job="holdfast", instance="n2"}'
        values: 'NaN+0x300'
      - series: 'etcd_server_is_leader{job="holdfast", instance="n1"}'
        values: '1x300'
      - series: 'holdfast_backup_failures_total{job="holdfast", instance="n1"}'
        values: '3x300'
      - series: 'holdfast_certificate_not_after_seconds{job="holdfast", instance="n1"}'
        values: '31536000x300'
      - series: >-
          holdfast_peer_certificate_not_after_seconds{job="holdfast", instance="n1",
          certificate="ca"}
        values: '315360000x300'
      - series: 'holdfast_client_ca_not_after_seconds{job="holdfast", instance="n1", tenant="a"}'
        values: '2678400x300'
      - series: 'holdfast_certificates_ending{job="holdfast", instance="n1"}'
        values: '0x300'
      - series: >-
          holdfast_revocation_list_next_update_seconds{job="holdfast", instance="n1", of="clients"}
        values: '2592000x300'
      - series: 'holdfast_certificate_reloads_total{job="holdfast", instance="n1", result="failed"}'
        values: '1x300'
      - series: >-
          holdfast_certificate_reloads_total{job="holdfast", instance="n1", result="reloaded"}
        values: '_x100 1x200'
      - series: 'holdfast_auth_enabled{job="holdfast", instance="n1"}'
        values: '1x300'
      - series: 'holdfast_logins_total{job="holdfast", instance="n1", result="right"}'
        values: '0+60x300'
      - series: 'holdfast_logins_total{job="holdfast", instance="n1", result="wrong"}'
        values: '0+1x300'
      - series: 'holdfast_logins_total{job="holdfast", instance="n1", result="busy"}'
        values: '0x300'
      - series: >-
          holdfast_requests_denied_total{job="holdfast", instance="n1", reason="invalid_token"}
        values: '0+5x300'
      - series: 'holdfast_audit_lost_total{job="holdfast", instance="n1"}'
        values: '0x300'
      - series: 'holdfast_audit_sink_lost_total{job="holdfast", instance="n1", sink="stdout"}'
        values: '0x300'
      - series: 'holdfast_audit_sink_errors_total{job="holdfast", instance="n1", sink="stdout"}'
        values: '0x300'
      - series: 'holdfast_audit_sink_hanging{job="holdfast", instance="n1", sink="stdout"}'
        values: '0x300'
      - series: 'holdfast_audit_refused_requests_total{job="holdfast", instance="n1"}'
        values: '0x300'
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[5h])', eval_time: 299m, exp_samples: []}

  - name: a member is down for longer than a restart takes
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1 0 0 1 0x10'
    alert_rule_test:
      - {alertname: HoldfastDown, eval_time: 3m, exp_alerts: []}
      - {alertname: HoldfastDown, eval_time: 6m, exp_alerts: []}
      - alertname: HoldfastDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, cause: no_metrics, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 is down or cannot be scraped.
              description: >-
                Prometheus gets no metrics from this member. Check that the process runs. If it has
                stopped, the last lines of its log give the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdown

  - name: the job has no target
    interval: 1m
    input_series: []
    alert_rule_test:
      - alertname: HoldfastNotMonitored
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, cause: no_target, job: holdfast}
            exp_annotations:
              summary: Prometheus has no target in the job holdfast.
              description: >-
                No other alert of this cluster can fire. Check that the rules and the scrape job use
                the same name, and that service discovery finds the members.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastnotmonitored

  - name: a member restarts again and again
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="holdfast", instance="n1"}'
        values: '0x4 300x4 600x4 900x4'
    alert_rule_test:
      - {alertname: HoldfastDown, eval_time: 14m, exp_alerts: []}
      - alertname: HoldfastDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: restarts, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 restarted 3 times within 30 minutes.
              description: >-
                The member stops again and again, but never for long. Its log gives the reason,
                unless the system kills it for lack of memory.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdown

  - name: the quorum is lost
    interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="holdfast", instance="n1"}'
        values: '1 0x5'
    alert_rule_test:
      - {alertname: HoldfastNoLeader, eval_time: 1m, exp_alerts: []}
      - alertname: HoldfastNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cause: no_quorum, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 has no leader.
              description: >-
                It refuses writes and linearizable reads. Check that a majority of the members runs,
                and that they can reach each other.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastnoleader

  - name: the leader changes every minute
    interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="holdfast", instance="n1"}'
        values: '1+1x30'
    alert_rule_test:
      - alertname: HoldfastNoLeader
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, cause: leader_changes, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 saw 15 leader changes within 15 minutes.
              description: >-
                Writes pause at each change. Usual causes are a slow disk, an overloaded CPU or an
                unreliable network.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastnoleader

  - name: a member is unreachable, so that messages to it are dropped
    interval: 1m
    input_series:
      - series: 'etcd_network_active_peers{job="holdfast", instance="n1", Remote="b2"}'
        values: '1 0x19 1x20'
      - series: 'holdfast_peer_dropped_messages_total{job="holdfast", instance="n1", To="b2"}'
        values: '0+600x20 12000x19'
    alert_rule_test:
      - alertname: HoldfastMemberUnreachable
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, cause: no_connection, job: holdfast, instance: n1, Remote: b2}
            exp_annotations:
              summary: n1 is not connected to member b2.
              description: >-
                If that member is down, the loss of another one may cost the quorum. The logs of
                both members give the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberunreachable
      - {alertname: HoldfastMemberBehind, eval_time: 19m, exp_alerts: []}
      - {alertname: HoldfastMemberBehind, eval_time: 25m, exp_alerts: []}

  - name: a connected member reads too slowly
    interval: 1m
    input_series:
      - series: 'etcd_network_active_peers{job="holdfast", instance="n1", Remote="b2"}'
        values: '1x20'
      - series: 'holdfast_peer_dropped_messages_total{job="holdfast", instance="n1", To="b2"}'
        values: '0+7x20'
    alert_rule_test:
      - alertname: HoldfastMemberBehind
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: messages_dropped, job: holdfast, instance: n1, To: b2}
            exp_annotations:
              summary: n1 dropped 35 messages to member b2 within 5 minutes.
              description: >-
                The queue to that member is full, because the member or the network to it is too
                slow. Check its CPU, disk and network.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberbehind

  - name: a member stops applying entries
    interval: 1m
    input_series:
      - series: 'etcd_server_proposals_committed_total{job="holdfast", instance="n2"}'
        values: '0+100x20'
      - series: 'etcd_server_proposals_applied_total{job="holdfast", instance="n2"}'
        values: '0+100x20'
      - series: 'etcd_server_proposals_committed_total{job="holdfast", instance="n1"}'
        values: '0 100x19'
      - series: 'etcd_server_proposals_applied_total{job="holdfast", instance="n1"}'
        values: '0 100x19'
    alert_rule_test:
      - alertname: HoldfastMemberBehind
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: apply_lag, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 lacks 1200 entries that are older than 2 minutes.
              description: >-
                Its clients wait for linearizable reads, and get old data from serializable ones.
                Check its disk and its network, and whether it is receiving a snapshot.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberbehind

  - name: the network to a member is slow
    interval: 1m
    input_series:
      - series: >-
          etcd_network_peer_round_trip_time_seconds_bucket{job="holdfast", instance="n1", To="b2",
          le="0.1024"}
        values: '0+0x40'
      - series: >-
          etcd_network_peer_round_trip_time_seconds_bucket{job="holdfast", instance="n1", To="b2",
          le="0.2048"}
        values: '0+100x40'
      - series: >-
          etcd_network_peer_round_trip_time_seconds_bucket{job="holdfast", instance="n1", To="b2",
          le="+Inf"}
        values: '0+100x40'
    alert_rule_test:
      - alertname: HoldfastMemberSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: round_trips, job: holdfast, instance: n1, To: b2}
            exp_annotations:
              summary: The p99 round trip from n1 to member b2 takes 0.20 s.
              description: >-
                It should be shorter than --heartbeat-interval, 100 ms by default. Repair the
                network, or raise --heartbeat-interval and --election-timeout on all members.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberslow

  - name: the first refusal of a member counts, and so does a later one
    interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'holdfast_peer_refused_total{job="holdfast", instance="n1", reason="wiped"}'
        values: '_x5 1x24 2x10'
    alert_rule_test:
      - alertname: HoldfastMemberUnreachable
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cause: refused, job: holdfast, instance: n1, reason: wiped}
            exp_annotations:
              summary: Peer connections of n1 are refused for the reason "wiped".
              description: >-
                A certificate is wrong, a member was removed or has lost its data, or the other side
                is no member. The log has its address.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberunreachable
      - {alertname: HoldfastMemberUnreachable, eval_time: 25m, exp_alerts: []}
      - alertname: HoldfastMemberUnreachable
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, cause: refused, job: holdfast, instance: n1, reason: wiped}
            exp_annotations:
              summary: Peer connections of n1 are refused for the reason "wiped".
              description: >-
                A certificate is wrong, a member was removed or has lost its data, or the other side
                is no member. The log has its address.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberunreachable

  - name: a gap in the scrapes does not make an old refusal new
    interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="holdfast", instance="n1"}'
        values: '1x4 _x20 1x10'
      - series: 'holdfast_peer_refused_total{job="holdfast", instance="n1", reason="wiped"}'
        values: '1x4 _x20 1x10'
    alert_rule_test:
      - {alertname: HoldfastMemberUnreachable, eval_time: 26m, exp_alerts: []}

  - name: a member sends one invalid message
    interval: 1m
    input_series:
      - series: 'holdfast_raft_messages_refused_total{job="holdfast", instance="n1"}'
        values: '0x4 1x10'
    alert_rule_test:
      - alertname: HoldfastMemberMisbehaves
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, cause: invalid_messages, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 has received invalid Raft messages.
              description: >-
                The sender has a bug or is compromised. Find its member id in the log, then stop and
                replace that member.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmembermisbehaves

  - name: three snapshots fail, of which the first creates the series
    interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'etcd_network_snapshot_send_failures{job="holdfast", instance="n1", To="b2"}'
        values: '_x5 1 2 3x22 6x5'
      - series: 'etcd_network_snapshot_receive_failures{job="holdfast", instance="n1", From="c3"}'
        values: '_x5 1 2 3x22 6x5'
    alert_rule_test:
      - {alertname: HoldfastMemberBehind, eval_time: 6m, exp_alerts: []}
      - alertname: HoldfastMemberBehind
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, cause: snapshots_fail, job: holdfast, instance: n1, To: b2}
            exp_annotations:
              summary: 3 snapshots between n1 and member b2 failed within 15 minutes.
              description: >-
                A member needs a snapshot and cannot catch up without it. The logs of sender and
                receiver give the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberbehind
          - exp_labels: {severity: warning, cause: snapshots_fail, job: holdfast, instance: n1, From: c3}
            exp_annotations:
              summary: 3 snapshots between n1 and member c3 failed within 15 minutes.
              description: >-
                A member needs a snapshot and cannot catch up without it. The logs of sender and
                receiver give the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberbehind
      - alertname: HoldfastMemberBehind
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, cause: snapshots_fail, job: holdfast, instance: n1, To: b2}
            exp_annotations:
              summary: 3 snapshots between n1 and member b2 failed within 15 minutes.
              description: >-
                A member needs a snapshot and cannot catch up without it. The logs of sender and
                receiver give the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberbehind
          - exp_labels: {severity: warning, cause: snapshots_fail, job: holdfast, instance: n1, From: c3}
            exp_annotations:
              summary: 3 snapshots between n1 and member c3 failed within 15 minutes.
              description: >-
                A member needs a snapshot and cannot catch up without it. The logs of sender and
                receiver give the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberbehind
      - {alertname: HoldfastMemberBehind, eval_time: 25m, exp_alerts: []}

  - name: a third of the puts fail
    interval: 1m
    input_series:
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Put",
          grpc_code="OK"}
        values: '0+200x20'
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Put",
          grpc_code="Unavailable"}
        values: '0+100x20'
    alert_rule_test:
      - alertname: HoldfastRequestsFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: grpc_errors, job: holdfast, instance: n1, grpc_method: Put}
            exp_annotations:
              summary: 33 % of the Put requests fail on n1.
              description: >-
                The server cannot serve them, or their clients have reached a limit. Look at the
                other alerts of this cluster first, and then at the status codes.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsfail
          - exp_labels: {severity: critical, cause: grpc_errors, job: holdfast, instance: n1, grpc_method: Put}
            exp_annotations:
              summary: 33 % of the Put requests fail on n1.
              description: >-
                The server cannot serve them. Look at the other alerts of this cluster first, and
                then at the status codes.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsfail

  - name: clients that exceed their limits cause only a warning
    interval: 1m
    input_series:
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Put",
          grpc_code="OK"}
        values: '0+100x20'
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Put",
          grpc_code="ResourceExhausted"}
        values: '0+100x20'
    alert_rule_test:
      - alertname: HoldfastRequestsFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: grpc_errors, job: holdfast, instance: n1, grpc_method: Put}
            exp_annotations:
              summary: 50 % of the Put requests fail on n1.
              description: >-
                The server cannot serve them, or their clients have reached a limit. Look at the
                other alerts of this cluster first, and then at the status codes.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsfail

  - name: a tenant that polls an election without a leader raises no alert
    interval: 1m
    input_series:
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Leader",
          grpc_code="Unknown"}
        values: '0+100x20'
    alert_rule_test:
      - {alertname: HoldfastRequestsFail, eval_time: 15m, exp_alerts: []}

  - name: one failure of a rare call raises no alert
    interval: 1m
    input_series:
      - series: >-
          grpc_server_handled_total{job="holdfast", instance="n1", grpc_method="Status",
          grpc_code="Unavailable"}
        values: '0x4 1x20'
    alert_rule_test:
      - {alertname: HoldfastRequestsFail, eval_time: 9m, exp_alerts: []}
      - {alertname: HoldfastRequestsFail, eval_time: 10m, exp_alerts: []}
      - {alertname: HoldfastRequestsFail, eval_time: 11m, exp_alerts: []}

  - name: ranges are slow
    interval: 1m
    input_series:
      - series: >-
          grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_method="Range",
          le="0.25"}
        values: '0+0x40'
      - series: >-
          grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_method="Range",
          le="0.5"}
        values: '0+100x40'
      - series: >-
          grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_method="Range",
          le="+Inf"}
        values: '0+100x40'
    alert_rule_test:
      - alertname: HoldfastRequestsSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: latency, job: holdfast, instance: n1, grpc_method: Range}
            exp_annotations:
              summary: The p99 latency of Range on n1 is 0.50 s.
              description: >-
                Usual causes are a slow disk, an overloaded CPU or very large requests. The log
                lines "slow request" show where the time goes.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsslow

  - name: proposals fail
    interval: 1m
    input_series:
      - series: 'etcd_server_proposals_failed_total{job="holdfast", instance="n1"}'
        values: '0+700x40'
    alert_rule_test:
      - alertname: HoldfastRequestsFail
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, cause: proposals_fail, job: holdfast, instance: n1}
            exp_annotations:
              summary: 12 proposals per second fail on n1.
              description: >-
                Writes are refused or time out. Check that the cluster has a quorum and a stable
                leader.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsfail

  - name: connections are refused again and again
    interval: 1m
    input_series:
      - series: >-
          holdfast_connections_refused_total{job="holdfast", instance="n1", reason="too_many"}
        values: '_x2 1+1x20'
    alert_rule_test:
      - {alertname: HoldfastConnectionsRefused, eval_time: 8m, exp_alerts: []}
      - alertname: HoldfastConnectionsRefused
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, cause: refused, job: holdfast, instance: n1, reason: too_many}
            exp_annotations:
              summary: n1 keeps refusing client connections for the reason "too_many".
              description: >-
                A connection limit is reached, or clients misbehave. The log has their addresses.
                Repair these clients, or raise the limit.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastconnectionsrefused

  - name: file descriptors run out
    interval: 1m
    input_series:
      - series: 'process_open_fds{job="holdfast", instance="n1"}'
        values: '900x20'
      - series: 'process_max_fds{job="holdfast", instance="n1"}'
        values: '1024x20'
    alert_rule_test:
      - alertname: HoldfastConnectionsRefused
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, cause: descriptors, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 uses 88 % of its file descriptors.
              description: >-
                At the limit, it accepts no new connections. Raise the limit, or find the client
                that opens too many connections.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastconnectionsrefused

  - name: the disk is slow
    interval: 1m
    input_series:
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="n1", le="1.024"}
        values: '0+0x40'
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="n1", le="2.048"}
        values: '0+100x40'
      - series: >-
          etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="n1", le="+Inf"}
        values: '0+100x40'
      - series: >-
          etcd_disk_backend_commit_duration_seconds_bucket{job="holdfast", instance="n1",
          le="0.256"}
        values: '0+0x40'
      - series: >-
          etcd_disk_backend_commit_duration_seconds_bucket{job="holdfast", instance="n1",
          le="0.512"}
        values: '0+100x40'
      - series: >-
          etcd_disk_backend_commit_duration_seconds_bucket{job="holdfast", instance="n1", le="+Inf"}
        values: '0+100x40'
      - series: 'holdfast_staged_bytes{job="holdfast", instance="n1"}'
        values: '95000000x20'
    alert_rule_test:
      - alertname: HoldfastDiskSlow
        eval_time: 5m
        exp_alerts:
          - &store_behind
            exp_labels: {severity: warning, cause: store_behind, job: holdfast, instance: n1}
            exp_annotations:
              summary: The store of n1 is 91 MiB behind the Raft log.
              description: >-
                At 96 MiB, writes wait for the store. The usual cause is a full or slow disk.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
      - alertname: HoldfastDiskSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: log_sync, job: holdfast, instance: n1}
            exp_annotations:
              summary: The p99 time to sync the Raft log is 2.04 s on n1.
              description: >-
                Every write waits for this sync. Find what else uses the disk, or give the member a
                faster one.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
          - exp_labels: {severity: critical, cause: log_sync, job: holdfast, instance: n1}
            exp_annotations:
              summary: The p99 time to sync the Raft log is 2.04 s on n1.
              description: >-
                Every write waits for this sync, and requests may time out. If this member is the
                leader, move the leadership to another one.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
          - exp_labels: {severity: warning, cause: store_write, job: holdfast, instance: n1}
            exp_annotations:
              summary: The p99 time to write a batch to the store is 0.51 s on n1.
              description: >-
                Writes do not wait for the store until it is far behind. Check the disk of the data
                directory.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
          - *store_behind

  - name: the disk is nearly full
    interval: 1m
    input_series:
      - series: 'holdfast_disk_low{job="holdfast", instance="n1"}'
        values: '0 1x5'
    alert_rule_test:
      - alertname: HoldfastDiskNearlyFull
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cause: member_disk, job: holdfast, instance: n1}
            exp_annotations:
              summary: A disk of n1 is nearly full.
              description: >-
                Puts are refused unless a majority of the members has space. Enlarge the disk or
                move other files away, but never remove files from the data directory.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdisknearlyfull

  - name: the data grows up to the quota
    interval: 1m
    input_series:
      - series: 'holdfast_default_tenant_size_bytes{job="holdfast", instance="n1"}'
        values: '0+10000000x210'
      - series: 'holdfast_default_tenant_quota_bytes{job="holdfast", instance="n1"}'
        values: '2000000000x210'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="quota_almost_used"}'
        values: '0x190 1x19'
    alert_rule_test:
      - {alertname: HoldfastQuotaNearlyUsed, eval_time: 100m, exp_alerts: []}
      - alertname: HoldfastQuotaNearlyUsed
        eval_time: 120m
        exp_alerts:
          - &growth
            exp_labels: {severity: warning, cause: growth, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 will reach its quota within 4 hours at this growth.
              description: >-
                At the quota, puts are refused. Compact the history, delete keys, or raise
                --quota-backend-bytes on all members.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotanearlyused
      - alertname: HoldfastQuotaNearlyUsed
        eval_time: 190m
        exp_alerts:
          - *growth
      - alertname: HoldfastQuotaNearlyUsed
        eval_time: 201m
        exp_alerts:
          - exp_labels: {severity: critical, cause: usage, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 uses 100 % of its quota.
              description: >-
                At 100 %, puts are refused. Compact the history, delete keys, or raise
                --quota-backend-bytes on all members.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotanearlyused
          - *growth

  - name: a single node without quota, TLS and peers raises none of their alerts
    interval: 1m
    input_series:
      - series: 'holdfast_default_tenant_size_bytes{job="holdfast", instance="n1"}'
        values: '0+10000000x70'
      - series: 'holdfast_default_tenant_quota_bytes{job="holdfast", instance="n1"}'
        values: '0x70'
      - series: 'holdfast_certificate_not_after_seconds{job="holdfast", instance="n1"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: HoldfastQuotaNearlyUsed, eval_time: 70m, exp_alerts: []}
      - {alertname: HoldfastCertificateExpires, eval_time: 70m, exp_alerts: []}
      - {alertname: HoldfastMemberUnreachable, eval_time: 70m, exp_alerts: []}

  - name: an alarm is one alert, however many members report it
    interval: 1m
    input_series:
      - series: >-
          etcd_debugging_server_alarms{job="holdfast", instance="n1", server_id="a1",
          alarm_type="NOSPACE"}
        values: '_ 1'
      - series: >-
          etcd_debugging_server_alarms{job="holdfast", instance="n2", server_id="a1",
          alarm_type="NOSPACE"}
        values: '_ 1'
      - series: >-
          etcd_debugging_server_alarms{job="holdfast", instance="n1", server_id="a1",
          alarm_type="CORRUPT"}
        values: '_ 1'
    alert_rule_test:
      - alertname: HoldfastQuotaUsed
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, cause: nospace_alarm, job: holdfast, alarm_type: NOSPACE}
            exp_annotations:
              summary: The alarm NOSPACE is raised in holdfast.
              description: >-
                The quota is used up, so puts are refused. Compact the history or delete keys until
                a tenth of it is free.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotaused
      - alertname: HoldfastDataDamaged
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, cause: corrupt_alarm, job: holdfast, alarm_type: CORRUPT}
            exp_annotations:
              summary: The alarm CORRUPT is raised in holdfast.
              description: >-
                The data of the members differs, so all writes are refused. Find the member that
                differs, and replace it.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged

  - name: hashes differ once, and the copy is repaired
    interval: 1m
    input_series:
      - series: 'holdfast_hash_mismatches_total{job="holdfast", instance="n1"}'
        values: '0x100 1x1600'
    alert_rule_test:
      - alertname: HoldfastDataDamaged
        eval_time: 1h30m
        exp_alerts: []
      - alertname: HoldfastDataDamaged
        eval_time: 12h
        exp_alerts:
          - exp_labels: {severity: warning, cause: hashes_differ, job: holdfast}
            exp_annotations:
              summary: The data of members of holdfast has differed.
              description: >-
                That means bad memory or a bug, even if the copy is repaired. Search the logs for
                "data corruption".
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged
      - alertname: HoldfastDataDamaged
        eval_time: 27h
        exp_alerts: []

  - name: hashes differ before the first scrape of a new member
    interval: 1m
    input_series:
      - series: 'holdfast_hash_mismatches_total{job="holdfast", instance="n4"}'
        values: '1x10'
    alert_rule_test:
      - alertname: HoldfastDataDamaged
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cause: hashes_differ, job: holdfast}
            exp_annotations:
              summary: The data of members of holdfast has differed.
              description: >-
                That means bad memory or a bug, even if the copy is repaired. Search the logs for
                "data corruption".
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged

  - name: disk space stays short for one tenant, and is short only briefly for another
    interval: 1m
    input_series:
      - series: 'holdfast_health_problems{job="holdfast", kind="disk_short", tenant="acme"}'
        values: '1x10'
      - series: 'holdfast_health_problems{job="holdfast", kind="disk_short", tenant="brief"}'
        values: '_x4 1 1 stale'
      - series: 'holdfast_health_problems{job="holdfast", kind="disk_short"}'
        values: '0x10'
    alert_rule_test:
      - alertname: HoldfastDiskNearlyFull
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, cause: tenant_refused, job: holdfast, tenant: acme}
            exp_annotations:
              summary: The disks of holdfast have no room for tenant acme.
              description: >-
                Its puts are refused, and smaller tenants follow. Enlarge the disks, or delete keys
                and compact.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdisknearlyfull

  - name: the memory is full, and one tenant is refused
    interval: 1m
    input_series:
      - series: 'holdfast_health_problems{job="holdfast", kind="memory_nearly_full"}'
        values: '1x12'
      - series: 'holdfast_health_problems{job="holdfast", kind="memory_short", tenant="acme"}'
        values: '1x12'
    alert_rule_test:
      - alertname: HoldfastMemoryNearlyFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, cause: usage, job: holdfast}
            exp_annotations:
              summary: The tenants of holdfast have nearly filled the memory of a member.
              description: Raise the memory limit of all members, or delete keys and compact.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemorynearlyfull
          - exp_labels: {severity: critical, cause: tenant_refused, job: holdfast, tenant: acme}
            exp_annotations:
              summary: The members of holdfast have no memory for tenant acme.
              description: Its puts are refused. Raise the memory limit of all members, or delete keys and compact.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemorynearlyfull

  - name: one move stays fenced, and another is fenced only briefly
    interval: 30s
    input_series:
      - series: 'holdfast_health_problems{job="holdfast", kind="fenced_for_move", tenant="acme"}'
        values: '1x10'
      - series: 'holdfast_health_problems{job="holdfast", kind="fenced_for_move", tenant="brief"}'
        values: '_x4 1 stale'
    alert_rule_test:
      - alertname: HoldfastMoveFails
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cause: fenced, job: holdfast, tenant: acme}
            exp_annotations:
              summary: A move keeps tenant acme of holdfast fenced.
              description: It may not be served anywhere. Repair the target, or the connection to it.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmovefails

  - name: a source reports the problem second_copy
    interval: 30s
    input_series:
      - series: 'holdfast_health_problems{job="holdfast", kind="second_copy", tenant="acme"}'
        values: '1x10'
    alert_rule_test:
      - alertname: HoldfastMoveFails
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cause: second_copy, job: holdfast, tenant: acme}
            exp_annotations:
              summary: Two clusters serve tenant acme of holdfast.
              description: Its copies diverge. Choose one, and delete the tenant on the other cluster.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmovefails

  - name: the keys of an issuer cannot be fetched, on one member only briefly
    interval: 1m
    input_series:
      - series: 'holdfast_oidc_issuers_failing{job="holdfast", instance="n1"}'
        values: '1x20'
      - series: 'holdfast_oidc_issuers_failing{job="holdfast", instance="n2"}'
        values: '0x10 1x10'
    alert_rule_test:
      - alertname: HoldfastLoginsFail
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, cause: issuer_keys, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 gets no usable keys from an issuer of a tenant.
              description: Its tokens are refused after --oidc-keys-max-age at the latest. The log names the cause.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastloginsfail

  - name: a source reports the problem lost_on_target
    interval: 30s
    input_series:
      - series: 'holdfast_health_problems{job="holdfast", kind="lost_on_target", tenant="acme"}'
        values: '1x10'
    alert_rule_test:
      - alertname: HoldfastMoveFails
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, cause: lost_on_target, job: holdfast, tenant: acme}
            exp_annotations:
              summary: The target of a move has lost tenant acme of holdfast.
              description: Open the source's copy, or delete it if it is not needed.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmovefails

  - name: a client certificate is not renewed
    interval: 1m
    input_series:
      - series: 'holdfast_health_problems{job="holdfast", kind="client_certificate_expires", tenant="acme"}'
        values: '1x20'
      - series: 'holdfast_health_problems{job="holdfast", kind="client_certificate_expires", tenant="brief"}'
        values: '1x12 stale'
    alert_rule_test:
      - alertname: HoldfastTenantCertificateExpires
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: client, job: holdfast, tenant: acme}
            exp_annotations:
              summary: A client certificate of tenant acme needs renewal.
              description: The tenant's administrator finds it with "holdfastctl cert list".
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfasttenantcertificateexpires

  - name: a tenant is near a limit
    interval: 1m
    input_series:
      - series: 'holdfast_health_problems{job="holdfast", kind="near_total_key_bytes", tenant="acme"}'
        values: '1x10'
      - series: 'holdfast_health_problems{job="holdfast", kind="near_quota"}'
        values: '0x10'
    alert_rule_test:
      - alertname: HoldfastQuotaNearlyUsed
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              {severity: warning, cause: tenant_limit, job: holdfast, tenant: acme, kind: near_total_key_bytes}
            exp_annotations:
              summary: The tenant acme of holdfast has nearly reached a limit.
              description: >-
                At the limit, it cannot add data. Run "holdfastctl status" to see the limit.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotanearlyused

  - name: a tenant has used up its quota
    interval: 1m
    input_series:
      - series: 'holdfast_health_problems{job="holdfast", kind="no_space", tenant="acme"}'
        values: '1x10'
      - series: 'holdfast_health_problems{job="holdfast", kind="no_space"}'
        values: '0x10'
    alert_rule_test:
      - alertname: HoldfastQuotaUsed
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cause: tenant_quota, job: holdfast, tenant: acme}
            exp_annotations:
              summary: The tenant acme of holdfast has used up its quota.
              description: >-
                Its puts are refused, and other tenants are not affected. Ask its owner to compact
                or delete keys, or raise its limit.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotaused

  - name: the health report has problems
    interval: 1m
    input_series:
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="corrupt"}'
        values: '1x60'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="damaged"}'
        values: '1x60'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="quarantined"}'
        values: '1x60'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="not_verified"}'
        values: '1x60'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="settings_differ"}'
        values: '1x60'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="no_backup_key"}'
        values: '1x60'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="rewrap_fails"}'
        values: '1x60'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="reload_fails"}'
        values: '1x60'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="root_key_unavailable"}'
        values: '1x60'
      - series: 'holdfast_member_health{job="holdfast", instance="n1", verdict="degraded", cause="log_disk"}'
        values: '1x60'
      - series: 'holdfast_member_health{job="holdfast", instance="n2", verdict="healthy"}'
        values: '1x60'
      - series: 'holdfast_health_problems{job="holdfast", instance="n2", kind="disk_hangs"}'
        values: '1x60'
      - series: 'holdfast_member_health{job="holdfast", instance="n3", verdict="degraded", cause="store_disk"}'
        values: '1x60'
      - series: 'holdfast_member_health{job="holdfast", instance="n4", verdict="degraded", cause="links"}'
        values: '1x60'
      - series: 'holdfast_member_health{job="holdfast", instance="n5", verdict="unavailable", cause="no_leader"}'
        values: '1x60'
      - series: 'holdfast_member_health{job="holdfast", instance="n6", verdict="unavailable", cause="behind"}'
        values: '1x60'
    alert_rule_test:
      - alertname: HoldfastDiskSlow
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, cause: hangs, job: holdfast, instance: n2}
            exp_annotations:
              summary: A disk of n2 hangs, and the majority may depend on it.
              description: >-
                Writes may have stopped. Run "holdfastctl status", and repair the storage.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
      - alertname: HoldfastMemberSick
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: holdfast, instance: n1, verdict: degraded, cause: log_disk}
            exp_annotations:
              summary: Member n1 is degraded (log_disk).
              description: >-
                The cluster depends on the other members. Run "holdfastctl status", and repair the disk or link.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmembersick
          - exp_labels: {severity: warning, job: holdfast, instance: n3, verdict: degraded, cause: store_disk}
            exp_annotations:
              summary: Member n3 is degraded (store_disk).
              description: >-
                The cluster depends on the other members. Run "holdfastctl status", and repair the disk or link.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmembersick
          - exp_labels: {severity: warning, job: holdfast, instance: n4, verdict: degraded, cause: links}
            exp_annotations:
              summary: Member n4 is degraded (links).
              description: >-
                The cluster depends on the other members. Run "holdfastctl status", and repair the disk or link.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmembersick
          - exp_labels: {severity: warning, job: holdfast, instance: n5, verdict: unavailable, cause: no_leader}
            exp_annotations:
              summary: Member n5 is unavailable (no_leader).
              description: >-
                The cluster depends on the other members. Run "holdfastctl status", and repair the disk or link.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmembersick
          - exp_labels: {severity: warning, job: holdfast, instance: n6, verdict: unavailable, cause: behind}
            exp_annotations:
              summary: Member n6 is unavailable (behind).
              description: >-
                The cluster depends on the other members. Run "holdfastctl status", and repair the disk or link.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmembersick
      - alertname: HoldfastDataDamaged
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cause: tenant_corrupt, job: holdfast}
            exp_annotations:
              summary: The alarm CORRUPT is raised in tenant (other).
              description: >-
                Its writes are refused. Run "holdfastctl status" to see whether a member is damaged.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged
          - exp_labels: {severity: critical, cause: not_repairable, job: holdfast}
            exp_annotations:
              summary: A member of holdfast has damaged data.
              description: >-
                The cluster cannot repair it. Run "holdfastctl status".
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged
          - exp_labels: {severity: warning, cause: repairs, job: holdfast}
            exp_annotations:
              summary: Repairs on a member of holdfast fail or recur.
              description: Run "holdfastctl status", and check the member's disk.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged
      - alertname: HoldfastDataNotVerified
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cause: member_left_out, job: holdfast}
            exp_annotations:
              summary: The data of holdfast could not be verified on all members.
              description: >-
                Damage would go unnoticed. Run "holdfastctl status" for the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatanotverified
      - alertname: HoldfastRootKeyFails
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cause: rewrap_fails, job: holdfast}
            exp_annotations:
              summary: A keyring of holdfast cannot follow the rotations of its root key.
              description: >-
                Retire no version of that key. Run "holdfastctl encryption rotate" for the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrootkeyfails
          - exp_labels: {severity: warning, cause: unavailable, job: holdfast}
            exp_annotations:
              summary: The root key of a member of holdfast is unavailable.
              description: >-
                It serves, but could not start again. Run "holdfastctl encryption status".
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrootkeyfails
      - alertname: HoldfastFilesNotLoaded
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cause: still_failing, job: holdfast}
            exp_annotations:
              summary: A member of holdfast still cannot load changed files.
              description: >-
                A removed CA or key still works there. Run "holdfastctl status" for the file.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastfilesnotloaded
      - alertname: HoldfastSettingsDiffer
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cause: settings_differ, job: holdfast}
            exp_annotations:
              summary: The members of holdfast differ in settings that must be the same.
              description: >-
                Backups or limits depend on which member leads or answers. Run "holdfastctl status".
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastsettingsdiffer
      - alertname: HoldfastBackupIncomplete
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cause: no_backup_key, job: holdfast}
            exp_annotations:
              summary: A member of holdfast has tenants, but no backup key.
              description: >-
                Its snapshots cannot include them. Give all members the same --backup-key-file.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupincomplete

  - name: a member without the backup URL takes over, and a former leader still reports an age
    interval: 1m
    input_series:
      - series: 'etcd_server_is_leader{job="holdfast", instance="n1"}'
        values: '1x9 0x20'
      - series: 'etcd_server_is_leader{job="holdfast", instance="n3"}'
        values: '0x9 1x20'
      - series: 'holdfast_backup_age_seconds{job="holdfast", instance="n1"}'
        values: '5x9 NaN+0x20'
      - series: 'holdfast_backup_age_seconds{job="holdfast", instance="n2"}'
        values: '0x30'
      - series: 'holdfast_backup_failures_total{job="holdfast", instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - {alertname: HoldfastBackupIncomplete, eval_time: 14m, exp_alerts: []}
      - alertname: HoldfastBackupIncomplete
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, cause: stopped, job: holdfast}
            exp_annotations:
              summary: No leader of holdfast reports a continuous backup.
              description: >-
                The leader lacks --backup-url, or is not scraped. Give all members the same URL.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupincomplete

  - name: all members have lost the backup URL
    interval: 1m
    input_series:
      - series: 'etcd_server_is_leader{job="holdfast", instance="n1"}'
        values: '1x30'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="no_backup_url"}'
        values: '0x9 1x20'
    alert_rule_test:
      - {alertname: HoldfastBackupIncomplete, eval_time: 14m, exp_alerts: []}
      - alertname: HoldfastBackupIncomplete
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, cause: stopped, job: holdfast}
            exp_annotations:
              summary: No leader of holdfast reports a continuous backup.
              description: >-
                The leader lacks --backup-url, or is not scraped. Give all members the same URL.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupincomplete

  - name: a backup is not verified, not renewed, and lacks an import
    interval: 1m
    input_series:
      - series: 'holdfast_backup_verified_age_seconds{job="holdfast", instance="n1"}'
        values: 'NaN+0x90'
      - series: 'holdfast_backup_verified_age_seconds{job="holdfast", instance="n2"}'
        values: '85830+60x90'
      - series: 'holdfast_health_problems{job="holdfast", instance="n2", kind="backup_not_verified"}'
        values: '0x9 1x80'
      - series: 'holdfast_health_problems{job="holdfast", instance="n2", kind="backup_not_renewed"}'
        values: '1x90'
      - series: 'holdfast_health_problems{job="holdfast", instance="n2", kind="backup_lacks_import"}'
        values: '1x90'
    alert_rule_test:
      - alertname: HoldfastBackupFails
        eval_time: 1h
        exp_alerts:
          - &not_renewed
            exp_labels: {severity: warning, cause: not_renewed, job: holdfast}
            exp_annotations:
              summary: The newest backup of holdfast needs old objects.
              description: >-
                Full backups fail or are too slow. A lifecycle rule may archive those objects.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupfails
      - alertname: HoldfastBackupFails
        eval_time: 69m
        exp_alerts:
          - *not_renewed
      - alertname: HoldfastBackupFails
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, cause: not_verified, job: holdfast}
            exp_annotations:
              summary: The backup of holdfast was not verified within the last day.
              description: >-
                It may not be restorable. "holdfastctl status" shows the error.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupfails
          - *not_renewed
      - alertname: HoldfastBackupIncomplete
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cause: import, job: holdfast}
            exp_annotations:
              summary: The backup of holdfast lacks the keys of an unfinished import.
              description: >-
                Keep its source until it is finished. "holdfastctl status" names the tenant.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupincomplete

  - name: uploads of backups fail
    interval: 1m
    input_series:
      - series: 'etcd_server_is_leader{job="holdfast", instance="n1"}'
        values: '1x30'
      - series: 'holdfast_backup_age_seconds{job="holdfast", instance="n1"}'
        values: '7+60x30'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="backup_old"}'
        values: '0x14 1x15'
      - series: 'holdfast_backup_age_seconds{job="holdfast", instance="n2"}'
        values: 'NaN+0x30'
      - series: 'holdfast_backup_failures_total{job="holdfast", instance="n1"}'
        values: '0+1x30'
    alert_rule_test:
      - {alertname: HoldfastBackupIncomplete, eval_time: 14m, exp_alerts: []}
      - alertname: HoldfastBackupIncomplete
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, cause: old, job: holdfast}
            exp_annotations:
              summary: The backups of holdfast lack the changes of the last 20 minutes.
              description: >-
                The loss of all members would lose these changes. The log of the leader says why
                uploads fail.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupincomplete
      - alertname: HoldfastBackupFails
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, cause: uploads, job: holdfast}
            exp_annotations:
              summary: The leader of holdfast fails to upload or verify backups.
              description: >-
                Check the store behind --backup-url, its credentials and its free space. The log of
                the leader has the error.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupfails

  - name: the hourly deletion of old backups fails
    interval: 1m
    input_series:
      - series: 'holdfast_backup_failures_total{job="holdfast", instance="n1"}'
        values: '0 1x59 2x59 3x59 4x59'
    alert_rule_test:
      - {alertname: HoldfastBackupFails, eval_time: 76m, exp_alerts: []}
      - {alertname: HoldfastBackupFails, eval_time: 180m, exp_alerts: []}
      - alertname: HoldfastBackupFails
        eval_time: 181m
        exp_alerts:
          - exp_labels: {severity: warning, cause: deletions, job: holdfast}
            exp_annotations:
              summary: The backup of holdfast has had a failure in each of the last 3 hours.
              description: >-
                If uploads work, the leader probably cannot delete old backups, and the store fills
                up. The log of the leader has the error.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupfails

  - name: certificates and revocation lists expire
    interval: 1m
    input_series:
      - series: 'holdfast_certificate_not_after_seconds{job="holdfast", instance="n1"}'
        values: '260000x70'
      - series: 'holdfast_client_ca_not_after_seconds{job="holdfast", instance="n1", tenant="a"}'
        values: '2592000x70'
      - series: >-
          holdfast_peer_certificate_not_after_seconds{job="holdfast", instance="n1",
          certificate="ca"}
        values: '1800x70'
      - series: 'holdfast_certificates_ending{job="holdfast", instance="n1"}'
        values: '2x70'
      - series: >-
          holdfast_revocation_list_next_update_seconds{job="holdfast", instance="n1", of="members"}
        values: '0x70'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="server_certificate_expires"}'
        values: '1x70'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="peer_certificate_expires"}'
        values: '1x70'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="revocation_list_expires"}'
        values: '1x70'
      - series: 'holdfast_health_problems{job="holdfast", instance="n1", kind="ca_expires", tenant="a"}'
        values: '1x70'
    alert_rule_test:
      - alertname: HoldfastCertificateExpires
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, cause: server, job: holdfast, instance: n1}
            exp_annotations:
              summary: The server certificate of n1 expires in 71 hours.
              description: >-
                Clients refuse a member with an expired certificate. Replace the file, which the
                member loads without a restart.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastcertificateexpires
          - exp_labels: {severity: critical, cause: peer, job: holdfast, instance: n1, certificate: ca}
            exp_annotations:
              summary: The peer certificate "ca" of n1 has expired.
              description: >-
                Members refuse expired certificates, so the cluster can lose its quorum. Replace the
                file, which the member loads without a restart.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastcertificateexpires
          - exp_labels: {severity: warning, cause: reported, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 reports certificates or revocation lists that are invalid or expire soon.
              description: >-
                Members or clients are refused because of them, now or soon. The command
                "holdfastctl endpoint status --cluster -w json" names them.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastcertificateexpires
          - exp_labels: {severity: critical, cause: revocation_list, job: holdfast, instance: n1, of: members}
            exp_annotations:
              summary: The revocation list for members on n1 has expired.
              description: >-
                Profile strict refuses all certificates of a CA whose list expired seven days ago.
                Replace the file, which the member loads without a restart.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastcertificateexpires
      - alertname: HoldfastTenantCertificateExpires
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cause: ca, job: holdfast, tenant: a}
            exp_annotations:
              summary: A client CA of tenant a expires soon, or has expired.
              description: >-
                Its clients cannot connect after the expiry. The tenant's administrator must renew,
                replace or remove the CA.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfasttenantcertificateexpires

  - name: the first failed reload counts, and so does a later one
    interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'holdfast_certificate_reloads_total{job="holdfast", instance="n1", result="failed"}'
        values: '_x5 1x24 2x10'
    alert_rule_test:
      - alertname: HoldfastFilesNotLoaded
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cause: reload_failed, job: holdfast, instance: n1, result: failed}
            exp_annotations:
              summary: n1 has failed to reload its TLS files.
              description: >-
                It continues with the old files, but it may not start again with the new ones. The
                log names the file and the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastfilesnotloaded
      - {alertname: HoldfastFilesNotLoaded, eval_time: 25m, exp_alerts: []}
      - alertname: HoldfastFilesNotLoaded
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, cause: reload_failed, job: holdfast, instance: n1, result: failed}
            exp_annotations:
              summary: n1 has failed to reload its TLS files.
              description: >-
                It continues with the old files, but it may not start again with the new ones. The
                log names the file and the reason.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastfilesnotloaded

  - name: authentication has never been enabled
    interval: 1m
    input_series:
      - series: 'holdfast_auth_enabled{job="holdfast", instance="n1"}'
        values: '0x20'
    alert_rule_test:
      - alertname: HoldfastWithoutAuthentication
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: disabled, job: holdfast}
            exp_annotations:
              summary: Authentication is disabled in holdfast.
              description: >-
                Every client that can connect can read and change all data, and create the user
                root. Create that user yourself, and enable authentication.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastwithoutauthentication

  - name: authentication is switched off
    interval: 1m
    input_series:
      - series: 'holdfast_auth_enabled{job="holdfast", instance="n1"}'
        values: '1 0x20'
    alert_rule_test:
      - alertname: HoldfastWithoutAuthentication
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cause: switched_off, job: holdfast}
            exp_annotations:
              summary: Somebody has disabled authentication in holdfast within the last day.
              description: >-
                Every client that can connect has full access. Enable authentication again, and look
                up in the audit log who disabled it.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastwithoutauthentication

  - name: a replaced member that waits for its data does not count as switched off
    interval: 1m
    input_series:
      - series: 'holdfast_auth_enabled{job="holdfast", instance="n1"}'
        values: '1 0x20'
      - series: 'holdfast_auth_enabled{job="holdfast", instance="n2"}'
        values: '1x21'
    alert_rule_test:
      - {alertname: HoldfastWithoutAuthentication, eval_time: 20m, exp_alerts: []}

  - name: somebody guesses passwords
    interval: 1m
    input_series:
      - series: 'holdfast_logins_total{job="holdfast", instance="n1", result="wrong"}'
        values: '0+1x20'
      - series: 'holdfast_logins_total{job="holdfast", instance="n1", result="blocked_user"}'
        values: '0+49x20'
      - series: 'holdfast_logins_total{job="holdfast", instance="n1", result="busy"}'
        values: '0+1x20'
    alert_rule_test:
      - alertname: HoldfastLoginsFail
        eval_time: 7m
        exp_alerts:
          - &overload
            exp_labels: {severity: warning, cause: overload, job: holdfast, instance: n1, result: busy}
            exp_annotations:
              summary: n1 keeps refusing logins because it is overloaded.
              description: >-
                More passwords arrive than the member can hash. Let clients keep their tokens, or
                give them certificates.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastloginsfail
      - alertname: HoldfastLoginsFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: wrong_passwords, job: holdfast, instance: n1}
            exp_annotations:
              summary: 50 logins per minute fail on n1.
              description: >-
                Somebody is guessing passwords, or a program uses an old one. The audit log has the
                names and the addresses.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastloginsfail
          - *overload

  - name: requests are denied
    interval: 1m
    input_series:
      - series: >-
          holdfast_requests_denied_total{job="holdfast", instance="n1", reason="not_permitted"}
        values: '_ 200+200x20'
    alert_rule_test:
      - alertname: HoldfastRequestsDenied
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cause: denied, job: holdfast, instance: n1, reason: not_permitted}
            exp_annotations:
              summary: n1 denies 3.3 requests per second for the reason "not_permitted".
              description: >-
                A client lacks a permission, or is probing for access. The audit log names the
                client.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsdenied

  - name: an audit sink fails
    interval: 1m
    input_series:
      - series: 'holdfast_audit_lost_total{job="holdfast", instance="n1"}'
        values: '0x19 3x5'
      - series: 'holdfast_audit_sink_lost_total{job="holdfast", instance="n1", sink="stdout"}'
        values: '0x19 4x5'
      - series: 'holdfast_audit_sink_errors_total{job="holdfast", instance="n1", sink="stdout"}'
        values: '0x19 1x5'
      - series: 'holdfast_audit_refused_requests_total{job="holdfast", instance="n1"}'
        values: '0x19 1x5'
    alert_rule_test:
      - alertname: HoldfastAuditFails
        eval_time: 20m
        exp_alerts:
          - &records_lost
            exp_labels: {severity: critical, cause: records_lost, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 lost 7 audit records within 15 minutes.
              description: >-
                A sink is slow, full or failing, and the log of the member names it. The audit log
                has a line of the type "lost" in place of the missing records.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastauditfails
          - &requests_refused
            exp_labels: {severity: critical, cause: requests_refused, job: holdfast, instance: n1}
            exp_annotations:
              summary: n1 refuses requests because no audit sink stores their record.
              description: >-
                They change access or are under a strict rule. Repair the sink, or change the rules and
                reload them.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastauditfails
      - alertname: HoldfastAuditFails
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, cause: sink_fails, job: holdfast, instance: n1, sink: stdout}
            exp_annotations:
              summary: The audit sink stdout of n1 fails or hangs.
              description: >-
                Records are lost, and requests under strict audit rules are refused while no sink
                works. Check the disk or the receiver of the sink.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastauditfails
          - *records_lost
          - *requests_refused

  - name: an audit sink hangs
    interval: 1m
    input_series:
      - series: 'holdfast_audit_sink_hanging{job="holdfast", instance="n1", sink="stdout"}'
        values: '0 1x5'
    alert_rule_test:
      - alertname: HoldfastAuditFails
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cause: sink_fails, job: holdfast, instance: n1, sink: stdout}
            exp_annotations:
              summary: The audit sink stdout of n1 fails or hangs.
              description: >-
                Records are lost, and requests under strict audit rules are refused while no sink
                works. Check the disk or the receiver of the sink.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastauditfails
