# Alerts for single nodes and clusters of Holdfast. The etcd_* series have the same names and
# meaning as in etcd, so these rules can be used together with etcd's own alerts. Replace
# `job="holdfast"` with the name of your scrape job.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastDown
        expr: up{job="holdfast"} == 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down or cannot be scraped"
          description: "Prometheus has had no metrics from it for 3 minutes. Check that the process runs; if it stopped, the last lines of its log give the reason."
      - alert: HoldfastNoLeader
        expr: etcd_server_has_leader{job="holdfast"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "It refuses writes and linearizable reads. Check that a majority of the members runs and that they can reach each other."
      - alert: HoldfastLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job="holdfast"}[15m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | humanize }} leader changes within 15 minutes"
          description: "Usual causes are a slow disk, an overloaded CPU or an unreliable network. Check the log sync time and the round-trip time between members."
      # The rules about members never fire for a single node, which does not export these series.
      - alert: HoldfastMemberUnreachable
        expr: etcd_network_active_peers{job="holdfast"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not connected to member {{ $labels.Remote }}"
          description: "If that member is down, losing another one may cost the quorum. The logs of both members give the reason."
      - alert: HoldfastMemberSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job="holdfast"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 round-trip time from {{ $labels.instance }} to member {{ $labels.To }} is {{ $value | humanizeDuration }}"
          description: "It should be below --heartbeat-interval (default 100 ms). Fix the network, or raise --heartbeat-interval and --election-timeout on all members."
      - alert: HoldfastMemberMessagesDropped
        expr: |
          rate(holdfast_peer_dropped_messages_total{job="holdfast"}[5m]) > 0
            and on (instance, To) label_replace(etcd_network_active_peers{job="holdfast"}, "To", "$1", "Remote", "(.*)") == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops {{ $value | humanize }} messages per second to member {{ $labels.To }}"
          description: "The queue to that member is full: the member, or the network to it, is too slow. Check its CPU, disk and network."
      - alert: HoldfastMembersRefused
        expr: |
          sum by (instance, reason) (
            increase(holdfast_peer_refused_total{job="holdfast", reason!~"timeout|connection"}[15m])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "Connections between {{ $labels.instance }} and another member are refused ({{ $labels.reason }})"
          description: "Causes: a certificate problem, a member that was removed or lost its data, or a client that is not a member. The log has the address and the reason."
      - alert: HoldfastMemberMisbehaves
        expr: increase(holdfast_raft_messages_refused_total{job="holdfast"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} received {{ $value | humanize }} invalid Raft messages within 15 minutes"
          description: "The sender has a bug or is compromised. Find its member id in the log, then stop and replace that member."
      - alert: HoldfastSnapshotsFail
        expr: |
          increase(etcd_network_snapshot_send_failures{job="holdfast"}[15m]) > 2
            or increase(etcd_network_snapshot_receive_failures{job="holdfast"}[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} snapshots to or from {{ $labels.instance }} failed within 15 minutes"
          description: "A follower needs a snapshot and cannot catch up without it. The logs of sender and receiver give the reason."
      - alert: HoldfastRequestsFail
        expr: |
          100 * sum by (instance, grpc_service, grpc_method) (
            rate(grpc_server_handled_total{job="holdfast", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])
          ) / sum by (instance, grpc_service, grpc_method) (
            rate(grpc_server_handled_total{job="holdfast"}[5m])
          ) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} % of {{ $labels.grpc_method }} requests fail on {{ $labels.instance }}"
          description: "The label grpc_code of grpc_server_handled_total gives the errors. Check for other alerts on this member first."
      - alert: HoldfastRequestsFail
        expr: |
          100 * sum by (instance, grpc_service, grpc_method) (
            rate(grpc_server_handled_total{job="holdfast", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])
          ) / sum by (instance, grpc_service, grpc_method) (
            rate(grpc_server_handled_total{job="holdfast"}[5m])
          ) > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanize }} % of {{ $labels.grpc_method }} requests fail on {{ $labels.instance }}"
          description: "The label grpc_code of grpc_server_handled_total gives the errors. Check for other alerts on this member first."
      # Needs --metrics=extensive.
      - alert: HoldfastRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (instance, grpc_service, grpc_method, le) (
            rate(grpc_server_handling_seconds_bucket{job="holdfast", grpc_type="unary", grpc_method!="Defragment"}[5m])
          )) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of {{ $labels.grpc_method }} on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "Usual causes are a slow disk, an overloaded CPU or very large requests."
      - alert: HoldfastProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job="holdfast"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} proposals per second fail on {{ $labels.instance }}"
          description: "Writes are refused or time out. Check whether the cluster has a stable leader and a quorum."
      - alert: HoldfastLogSyncSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 time to sync the Raft log to disk is {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: "Every write waits for this sync. Find what else uses the disk, or put the log on a dedicated disk (--wal-dir)."
      - alert: HoldfastLogSyncSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast"}[5m])) > 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The p99 time to sync the Raft log to disk is {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: "Every write waits for this sync, and leader changes become likely. Find what else uses the disk, or move the log to a faster one (--wal-dir)."
      # Writes do not wait for the store until it is far behind (see the next rule).
      - alert: HoldfastStoreSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job="holdfast"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 time to write a batch to the store is {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: "If the store falls behind, writes slow down. Check the disk of the data directory."
      - alert: HoldfastStoreBehind
        expr: holdfast_staged_bytes{job="holdfast"} > 80 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.instance }} is {{ $value | humanize1024 }}B behind the Raft log"
          description: "At 96 MiB, writes wait for the store. The usual cause is a full or slow disk."
      - alert: HoldfastQuotaNearlyUsed
        expr: |
          100 * etcd_mvcc_db_total_size_in_bytes{job="holdfast"} / etcd_server_quota_backend_bytes{job="holdfast"} > 95
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanize }} % of its quota"
          description: "At 100 %, puts are refused (alarm NOSPACE). Compact and defragment, delete keys, or raise --quota-backend-bytes on all members."
      - alert: HoldfastQuotaSoonUsed
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job="holdfast"}[4h], 4 * 3600)
            > etcd_server_quota_backend_bytes{job="holdfast"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will reach its quota within 4 hours at the current growth"
          description: "At the quota, puts are refused (alarm NOSPACE). Compact and defragment, delete keys, or raise --quota-backend-bytes on all members."
      - alert: HoldfastAlarm
        expr: etcd_debugging_server_alarms{job="holdfast"} > 0
        labels: {severity: critical}
        annotations:
          summary: "Alarm {{ $labels.alarm_type }} is raised on {{ $labels.instance }}"
          description: "NOSPACE: puts are refused; free a tenth of the quota, or run etcdctl alarm disarm if it was raised by hand. CORRUPT: all writes are refused; the data of the members differs, see docs/OPERATIONS.md, \"Damage in one member\"."
      - alert: HoldfastCertificateEnds
        expr: |
          (holdfast_certificate_not_after_seconds{job="holdfast"} > 0)
            and (holdfast_certificate_not_after_seconds{job="holdfast"} - time() < 7 * 24 * 3600)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The server certificate of {{ $labels.instance }} expires within a week"
          description: "Replace the file; it is reloaded without a restart."
      - alert: HoldfastPeerCertificateEnds
        expr: holdfast_peer_certificate_not_after_seconds{job="holdfast"} - time() < 7 * 24 * 3600
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "The peer certificate ({{ $labels.certificate }}) of {{ $labels.instance }} expires within a week"
          description: "Once it has expired, other members refuse the connection and the cluster can lose its quorum. Replace the file; it is reloaded without a restart."
      - alert: HoldfastCertificateOfMemberEnds
        expr: holdfast_certificates_ending{job="holdfast"} > 0
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} certificates or revocation lists on {{ $labels.instance }} are invalid or expire soon"
          description: "Members or clients are refused because of them, now or soon. etcdctl endpoint status --cluster -w json lists them. Replace the files; they are reloaded without a restart."
      - alert: HoldfastWithoutAuthentication
        expr: holdfast_auth_enabled{job="holdfast"} == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Authentication is disabled on {{ $labels.instance }}"
          description: "Every client that can connect can read and change all data and create the user root. Create that user yourself, then run etcdctl auth enable."
      - alert: HoldfastRevocationListEnds
        expr: holdfast_revocation_list_next_update_seconds{job="holdfast"} - time() < 24 * 3600
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "A revocation list ({{ $labels.of }}) of {{ $labels.instance }} expires within a day"
          description: "Seven days after that, connections are refused; with the list for members, the cluster can lose its quorum. Replace the file; it is reloaded without a restart."
      - alert: HoldfastCertificateReloadFails
        expr: increase(holdfast_certificate_reloads_total{job="holdfast", result="failed"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} failed to reload its TLS files"
          description: "It continues with the old files, which will expire. The log names the file and the reason."
      - alert: HoldfastConnectionsRefused
        expr: rate(holdfast_connections_refused_total{job="holdfast"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} client connections per second ({{ $labels.reason }})"
          description: "A connection limit is reached, or clients stay silent or do not read. The log has the addresses. Fix these clients, or raise the limit."
      # Wrong passwords, and logins refused by the rate limits.
      - alert: HoldfastLoginsFail
        expr: |
          sum by (instance) (
            rate(holdfast_logins_total{job="holdfast", result=~"wrong|blocked_user|blocked_source"}[5m])
          ) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} logins per second fail on {{ $labels.instance }}"
          description: "Someone is guessing passwords, or a program uses an old one. The audit log has names and addresses (holdfastctl audit grep --rpc Auth/Authenticate --outcome denied)."
      - alert: HoldfastLoginsRefused
        expr: rate(holdfast_logins_total{job="holdfast", result="busy"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} logins per second because it is overloaded"
          description: "Password hashing is limited by --login-memory-bytes and the number of CPU cores. Let clients reuse their tokens instead of logging in for each request."
      - alert: HoldfastRequestsDenied
        expr: |
          sum by (instance, reason) (rate(holdfast_requests_denied_total{job="holdfast"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} denies {{ $value | humanize }} requests per second ({{ $labels.reason }})"
          description: "A client lacks a permission, or is probing for access. The audit log names the client (holdfastctl audit grep --outcome denied)."
      - alert: HoldfastAuthSwitchedOff
        expr: |
          holdfast_auth_enabled{job="holdfast"} == 0
            and max_over_time(holdfast_auth_enabled{job="holdfast"}[1d]) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Authentication was disabled on {{ $labels.instance }} within the last day"
          description: "Every client that can connect has full access. The audit log shows who disabled it (holdfastctl audit grep --rpc Auth/AuthDisable). Enable it with etcdctl auth enable."
      - alert: HoldfastAuditLost
        expr: |
          increase(holdfast_audit_lost_total{job="holdfast"}[15m]) > 0
            or sum by (instance) (increase(holdfast_audit_sink_lost_total{job="holdfast"}[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lost {{ $value | humanize }} audit records within 15 minutes"
          description: "A sink is slow, full or failing; the server log names it. The audit log has a line of type `lost` in place of the missing records."
      - alert: HoldfastAuditSinkFails
        expr: |
          increase(holdfast_audit_sink_errors_total{job="holdfast"}[15m]) > 0
            or holdfast_audit_sink_hanging{job="holdfast"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The audit sink {{ $labels.sink }} of {{ $labels.instance }} fails or hangs"
          description: "Audit records are lost, and requests under strict audit rules are refused while no sink works. Check the disk or the receiver of the sink."
      - alert: HoldfastAuditRefusesRequests
        expr: increase(holdfast_audit_refused_requests_total{job="holdfast"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refused {{ $value | humanize }} requests because no audit sink stored their record"
          description: "A strict audit rule covers these requests. Repair the sink, or change the rules and send SIGHUP."
      # The rules about backups never fire without --backup-url.
      - alert: HoldfastBackupOld
        expr: holdfast_backup_age_seconds{job="holdfast"} > 900
        labels: {severity: critical}
        annotations:
          summary: "The backups of {{ $labels.instance }} lack the changes of the last {{ $value | humanizeDuration }}"
          description: "The loss of all members would lose these changes. The leader's log says why uploads fail. Raise the threshold if --backup-interval is longer than some minutes."
      - alert: HoldfastBackupFails
        expr: sum by (job) (increase(holdfast_backup_failures_total{job="holdfast"}[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} fails to upload backups, or to delete old ones"
          description: "Check the store behind --backup-url, its credentials and its free space, and the free space of the data directory."
      - alert: HoldfastDescriptorsNearlyUsed
        expr: process_open_fds{job="holdfast"} / process_max_fds{job="holdfast"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its file descriptors in use"
          description: "At the limit, new connections are refused. Raise the limit (LimitNOFILE in systemd), or find the client that opens too many connections."
