# Alerts for single nodes and clusters of Holdfast. prometheus.yml is the matching scrape job, and
# docs/operations/runbooks.md says what to do about each alert.
#
# An alert is named after a symptom. It has a rule for each of its causes, which sets the label
# `cause`. The label `tenant` needs a scrape of --listen-metrics-urls: see prometheus.yml.
#
# Two strings are examples: the name of the job, which must scrape exactly one cluster, and the
# address of the runbooks. One command replaces both: see "Adapt the rules" in
# docs/operations/runbooks.md.
#
# The members judge their state, and export the result as holdfast_health_problems, which
# "holdfastctl status" shows, too. The rules here have thresholds only for rates and trends.
#
# Some counters appear only with their first event, which increase() cannot see. Their rules also
# accept a series that has fewer samples than etcd_server_has_leader, which is in every scrape.
groups:
  - name: holdfast-availability
    rules:
      - alert: HoldfastDown
        expr: up{job="holdfast"} == 0
        for: 3m
        labels: {severity: critical, cause: no_metrics}
        annotations:
          summary: '{{ $labels.instance }} is down or cannot be scraped.'
          description: >-
            Prometheus gets no metrics from this member. Check that the process runs. If it has
            stopped, the last lines of its log give the reason.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdown
      - alert: HoldfastDown
        expr: changes(process_start_time_seconds{job="holdfast"}[30m]) >= 3
        labels: {severity: warning, cause: restarts}
        annotations:
          summary: >-
            {{ $labels.instance }} restarted {{ $value | printf "%.0f" }} times within 30 minutes.
          description: >-
            The member stops again and again, but never for long. Its log gives the reason, unless
            the system kills it for lack of memory.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdown
      - alert: HoldfastNotMonitored
        expr: absent(up{job="holdfast"})
        for: 10m
        labels: {severity: warning, cause: no_target}
        annotations:
          summary: 'Prometheus has no target in the job {{ $labels.job }}.'
          description: >-
            No other alert of this cluster can fire. Check that the rules and the scrape job use the
            same name, and that service discovery finds the members.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastnotmonitored
      - alert: HoldfastNoLeader
        expr: etcd_server_has_leader{job="holdfast"} == 0
        for: 1m
        labels: {severity: critical, cause: no_quorum}
        annotations:
          summary: '{{ $labels.instance }} has no leader.'
          description: >-
            It refuses writes and linearizable reads. Check that a majority of the members runs, and
            that they can reach each other.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastnoleader
      - alert: HoldfastNoLeader
        expr: increase(etcd_server_leader_changes_seen_total{job="holdfast"}[15m]) >= 4
        for: 5m
        labels: {severity: warning, cause: leader_changes}
        annotations:
          summary: >-
            {{ $labels.instance }} saw {{ $value | printf "%.0f" }} leader changes within
            15 minutes.
          description: >-
            Writes pause at each change. Usual causes are a slow disk, an overloaded CPU or an
            unreliable network.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastnoleader

  # A single node has no other members, so these never fire for it.
  - name: holdfast-members
    rules:
      - alert: HoldfastMemberUnreachable
        expr: etcd_network_active_peers{job="holdfast"} == 0
        for: 3m
        labels: {severity: warning, cause: no_connection}
        annotations:
          summary: '{{ $labels.instance }} is not connected to member {{ $labels.Remote }}.'
          description: >-
            If that member is down, the loss of another one may cost the quorum. The logs of both
            members give the reason.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberunreachable
      # The excluded reasons also occur when healthy members start and stop.
      - alert: HoldfastMemberUnreachable
        expr: |
          holdfast_peer_refused_total{job="holdfast", reason!~"connection|gave_way|not_met|timeout"}
            and count_over_time(holdfast_peer_refused_total{job="holdfast"}[15m])
              < ignoring (reason) group_left
                count_over_time(etcd_server_has_leader{job="holdfast"}[15m])
          or increase(holdfast_peer_refused_total{
            job="holdfast", reason!~"connection|gave_way|not_met|timeout"
          }[15m]) > 0
        labels: {severity: warning, cause: refused}
        annotations:
          summary: >-
            Peer connections of {{ $labels.instance }} are refused for the reason
            "{{ $labels.reason }}".
          description: >-
            A certificate is wrong, a member was removed or has lost its data, or the other side is
            no member. The log has its address.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberunreachable
      # The metric has the label `cause`.
      - alert: HoldfastMemberSick
        # A fault that comes and goes counts, too.
        expr: max by (job, instance, verdict, cause) (max_over_time(holdfast_member_health{job="holdfast", verdict!="healthy"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Member {{ $labels.instance }} is {{ $labels.verdict }} ({{ $labels.cause }}).'
          description: >-
            The cluster depends on the other members. Run "holdfastctl status", and repair the disk or link.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmembersick
      # Members are scraped at different moments, so only an older index is comparable.
      - alert: HoldfastMemberBehind
        expr: |
          max by (job) (etcd_server_proposals_committed_total{job="holdfast"} offset 2m)
            - on (job) group_right etcd_server_proposals_applied_total{job="holdfast"} > 0
        for: 10m
        labels: {severity: warning, cause: apply_lag}
        annotations:
          summary: >-
            {{ $labels.instance }} lacks {{ $value | printf "%.0f" }} entries that are older than
            2 minutes.
          description: >-
            Its clients wait for linearizable reads, and get old data from serializable ones. Check
            its disk and its network, and whether it is receiving a snapshot.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberbehind
      # Messages to a member that is down are dropped, too. `for` outlasts those after its return.
      - alert: HoldfastMemberBehind
        expr: |
          increase(holdfast_peer_dropped_messages_total{job="holdfast"}[5m]) > 0
            and on (job, instance, To)
          label_replace(
            etcd_network_active_peers{job="holdfast"}, "To", "$1", "Remote", "(.*)"
          ) == 1
        for: 10m
        labels: {severity: warning, cause: messages_dropped}
        annotations:
          summary: >-
            {{ $labels.instance }} dropped {{ $value | printf "%.0f" }} messages to member
            {{ $labels.To }} within 5 minutes.
          description: >-
            The queue to that member is full, because the member or the network to it is too slow.
            Check its CPU, disk and network.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberbehind
      - alert: HoldfastMemberBehind
        expr: |
          (
            etcd_network_snapshot_send_failures{job="holdfast"}
              and count_over_time(etcd_network_snapshot_send_failures{job="holdfast"}[15m])
                < ignoring (To) group_left
                  count_over_time(etcd_server_has_leader{job="holdfast"}[15m])
            or increase(etcd_network_snapshot_send_failures{job="holdfast"}[15m])
            or etcd_network_snapshot_receive_failures{job="holdfast"}
              and count_over_time(etcd_network_snapshot_receive_failures{job="holdfast"}[15m])
                < ignoring (From) group_left
                  count_over_time(etcd_server_has_leader{job="holdfast"}[15m])
            or increase(etcd_network_snapshot_receive_failures{job="holdfast"}[15m])
          ) >= 3
        labels: {severity: warning, cause: snapshots_fail}
        annotations:
          summary: >-
            {{ $value | printf "%.0f" }} snapshots between {{ $labels.instance }} and member
            {{ or $labels.To $labels.From }} failed within 15 minutes.
          description: >-
            A member needs a snapshot and cannot catch up without it. The logs of sender and
            receiver give the reason.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberbehind
      - alert: HoldfastMemberSlow
        expr: |
          histogram_quantile(0.99,
            rate(etcd_network_peer_round_trip_time_seconds_bucket{job="holdfast"}[5m])
          ) > 0.15
        for: 10m
        labels: {severity: warning, cause: round_trips}
        annotations:
          summary: >-
            The p99 round trip from {{ $labels.instance }} to member {{ $labels.To }} takes
            {{ $value | printf "%.2f" }} s.
          description: >-
            It should be shorter than --heartbeat-interval, 100 ms by default. Repair the network,
            or raise --heartbeat-interval and --election-timeout on all members.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemberslow
      - alert: HoldfastMemberMisbehaves
        expr: increase(holdfast_raft_messages_refused_total{job="holdfast"}[15m]) > 0
        labels: {severity: critical, cause: invalid_messages}
        annotations:
          summary: '{{ $labels.instance }} has received invalid Raft messages.'
          description: >-
            The sender has a bug or is compromised. Find its member id in the log, then stop and
            replace that member.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmembermisbehaves
      - alert: HoldfastSettingsDiffer
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind="settings_differ"}) > 0
        for: 30m
        labels: {severity: warning, cause: settings_differ}
        annotations:
          summary: 'The members of {{ $labels.job }} differ in settings that must be the same.'
          description: >-
            Backups or limits depend on which member leads or answers. Run "holdfastctl status".
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastsettingsdiffer

  - name: holdfast-requests
    rules:
      # Without Unknown: as in etcd, it is the code of a lost lock or an empty election.
      - alert: HoldfastRequestsFail
        expr: |
          100 * sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{
            job="holdfast",
            grpc_code=~"DataLoss|DeadlineExceeded|Internal|ResourceExhausted|Unavailable"
          }[5m]))
            / sum by (job, instance, grpc_method) (
              rate(grpc_server_handled_total{job="holdfast"}[5m])
            ) > 1
        for: 10m
        labels: {severity: warning, cause: grpc_errors}
        annotations:
          summary: >-
            {{ $value | printf "%.0f" }} % of the {{ $labels.grpc_method }} requests fail on
            {{ $labels.instance }}.
          description: >-
            The server cannot serve them, or their clients have reached a limit. Look at the other
            alerts of this cluster first, and then at the status codes.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsfail
      # Without ResourceExhausted: a tenant that exceeds its own limit must not wake anybody.
      - alert: HoldfastRequestsFail
        expr: |
          100 * sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{
            job="holdfast", grpc_code=~"DataLoss|DeadlineExceeded|Internal|Unavailable"
          }[5m]))
            / sum by (job, instance, grpc_method) (
              rate(grpc_server_handled_total{job="holdfast"}[5m])
            ) > 5
        for: 6m
        labels: {severity: critical, cause: grpc_errors}
        annotations:
          summary: >-
            {{ $value | printf "%.0f" }} % of the {{ $labels.grpc_method }} requests fail on
            {{ $labels.instance }}.
          description: >-
            The server cannot serve them. Look at the other alerts of this cluster first, and then
            at the status codes.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsfail
      - alert: HoldfastRequestsFail
        expr: rate(etcd_server_proposals_failed_total{job="holdfast"}[15m]) > 5
        for: 15m
        labels: {severity: warning, cause: proposals_fail}
        annotations:
          summary: >-
            {{ $value | printf "%.0f" }} proposals per second fail on {{ $labels.instance }}.
          description: >-
            Writes are refused or time out. Check that the cluster has a quorum and a stable leader.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsfail
      # Needs --metrics=extensive. Other calls, such as Lock and Defragment, wait by design.
      - alert: HoldfastRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, grpc_method, le) (
            rate(grpc_server_handling_seconds_bucket{
              job="holdfast", grpc_method=~"DeleteRange|LeaseGrant|LeaseRevoke|Put|Range|Txn"
            }[5m])
          )) > 0.15
        for: 10m
        labels: {severity: warning, cause: latency}
        annotations:
          summary: >-
            The p99 latency of {{ $labels.grpc_method }} on {{ $labels.instance }} is
            {{ $value | printf "%.2f" }} s.
          description: >-
            Usual causes are a slow disk, an overloaded CPU or very large requests. The log lines
            "slow request" show where the time goes.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsslow
      - alert: HoldfastConnectionsRefused
        expr: increase(holdfast_connections_refused_total{job="holdfast", reason!="sick_member"}[5m]) > 0
        for: 6m
        labels: {severity: warning, cause: refused}
        annotations:
          summary: >-
            {{ $labels.instance }} keeps refusing client connections for the reason
            "{{ $labels.reason }}".
          description: >-
            A connection limit is reached, or clients misbehave. The log has their addresses. Repair
            these clients, or raise the limit.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastconnectionsrefused
      - alert: HoldfastConnectionsRefused
        expr: 100 * process_open_fds{job="holdfast"} / process_max_fds{job="holdfast"} > 80
        for: 10m
        labels: {severity: warning, cause: descriptors}
        annotations:
          summary: >-
            {{ $labels.instance }} uses {{ $value | printf "%.0f" }} % of its file descriptors.
          description: >-
            At the limit, it accepts no new connections. Raise the limit, or find the client that
            opens too many connections.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastconnectionsrefused

  - name: holdfast-storage
    rules:
      - alert: HoldfastDiskSlow
        expr: max by (job, instance) (holdfast_health_problems{job="holdfast", kind="disk_hangs"}) > 0
        for: 1m
        labels: {severity: critical, cause: hangs}
        annotations:
          summary: 'A disk of {{ $labels.instance }} hangs, and the majority may depend on it.'
          description: >-
            Writes may have stopped. Run "holdfastctl status", and repair the storage.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
      - alert: HoldfastDiskSlow
        expr: |
          histogram_quantile(0.99,
            rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast"}[5m])
          ) > 0.5
        for: 10m
        labels: {severity: warning, cause: log_sync}
        annotations:
          summary: >-
            The p99 time to sync the Raft log is {{ $value | printf "%.2f" }} s on
            {{ $labels.instance }}.
          description: >-
            Every write waits for this sync. Find what else uses the disk, or give the member a
            faster one.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
      - alert: HoldfastDiskSlow
        expr: |
          histogram_quantile(0.99,
            rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast"}[5m])
          ) > 1
        for: 10m
        labels: {severity: critical, cause: log_sync}
        annotations:
          summary: >-
            The p99 time to sync the Raft log is {{ $value | printf "%.2f" }} s on
            {{ $labels.instance }}.
          description: >-
            Every write waits for this sync, and requests may time out. If this member is the
            leader, move the leadership to another one.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
      - alert: HoldfastDiskSlow
        expr: |
          histogram_quantile(0.99,
            rate(etcd_disk_backend_commit_duration_seconds_bucket{job="holdfast"}[5m])
          ) > 0.25
        for: 10m
        labels: {severity: warning, cause: store_write}
        annotations:
          summary: >-
            The p99 time to write a batch to the store is {{ $value | printf "%.2f" }} s on
            {{ $labels.instance }}.
          description: >-
            Writes do not wait for the store until it is far behind. Check the disk of the data
            directory.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
      - alert: HoldfastDiskSlow
        expr: holdfast_staged_bytes{job="holdfast"} / 1024 / 1024 > 80
        for: 5m
        labels: {severity: warning, cause: store_behind}
        annotations:
          summary: >-
            The store of {{ $labels.instance }} is {{ $value | printf "%.0f" }} MiB behind the Raft
            log.
          description: >-
            At 96 MiB, writes wait for the store. The usual cause is a full or slow disk.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdiskslow
      - alert: HoldfastDiskNearlyFull
        expr: holdfast_disk_low{job="holdfast"} == 1
        for: 1m
        labels: {severity: critical, cause: member_disk}
        annotations:
          summary: 'A disk of {{ $labels.instance }} is nearly full.'
          description: >-
            Puts are refused unless a majority of the members has space. Enlarge the disk or move
            other files away, but never remove files from the data directory.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdisknearlyfull
      - alert: HoldfastDiskNearlyFull
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="disk_short"}) > 0
        for: 5m
        labels: {severity: critical, cause: tenant_refused}
        annotations:
          summary: >-
            The disks of {{ $labels.job }} have no room for tenant {{ or $labels.tenant "(other)" }}.
          description: >-
            Its puts are refused, and smaller tenants follow. Enlarge the disks, or delete keys and
            compact.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdisknearlyfull
      - alert: HoldfastMemoryNearlyFull
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind="memory_nearly_full"}) > 0
        for: 10m
        labels: {severity: warning, cause: usage}
        annotations:
          summary: The tenants of {{ $labels.job }} have nearly filled the memory of a member.
          description: Raise the memory limit of all members, or delete keys and compact.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemorynearlyfull
      - alert: HoldfastMemoryNearlyFull
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="memory_short"}) > 0
        for: 5m
        labels: {severity: critical, cause: tenant_refused}
        annotations:
          summary: >-
            The members of {{ $labels.job }} have no memory for tenant {{ or $labels.tenant "(other)" }}.
          description: Its puts are refused. Raise the memory limit of all members, or delete keys and compact.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmemorynearlyfull
      # These two are about the tenant `default`, so they do not use etcd's gauges, which describe
      # the fullest tenant. A quota of 0 means that there is none.
      - alert: HoldfastQuotaNearlyUsed
        expr: |
          100 * holdfast_default_tenant_size_bytes{job="holdfast"}
            / holdfast_default_tenant_quota_bytes{job="holdfast"}
          and on (job, instance) holdfast_health_problems{job="holdfast", kind="quota_almost_used"} > 0
        for: 10m
        labels: {severity: critical, cause: usage}
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | printf "%.0f" }} % of its quota.'
          description: >-
            At 100 %, puts are refused. Compact the history, delete keys, or raise
            --quota-backend-bytes on all members.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotanearlyused
      # Below half of the quota, the first load of a new cluster would look like steady growth.
      - alert: HoldfastQuotaNearlyUsed
        expr: |
          predict_linear(holdfast_default_tenant_size_bytes{job="holdfast"}[4h], 4 * 3600)
            > (holdfast_default_tenant_quota_bytes{job="holdfast"} > 0)
          and holdfast_default_tenant_size_bytes{job="holdfast"}
            > holdfast_default_tenant_quota_bytes{job="holdfast"} / 2
        for: 10m
        labels: {severity: warning, cause: growth}
        annotations:
          summary: '{{ $labels.instance }} will reach its quota within 4 hours at this growth.'
          description: >-
            At the quota, puts are refused. Compact the history, delete keys, or raise
            --quota-backend-bytes on all members.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotanearlyused
      - alert: HoldfastQuotaNearlyUsed
        expr: max by (job, tenant, kind) (holdfast_health_problems{job="holdfast", kind=~"near_.+"}) > 0
        for: 10m
        labels: {severity: warning, cause: tenant_limit}
        annotations:
          summary: >-
            The tenant {{ or $labels.tenant "(other)" }} of {{ $labels.job }} has nearly reached a limit.
          description: >-
            At the limit, it cannot add data. Run "holdfastctl status" to see the limit.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotanearlyused
      # Every member reports every alarm.
      - alert: HoldfastQuotaUsed
        expr: |
          max by (job, alarm_type) (
            etcd_debugging_server_alarms{job="holdfast", alarm_type="NOSPACE"}
          ) > 0
        labels: {severity: critical, cause: nospace_alarm}
        annotations:
          summary: 'The alarm {{ $labels.alarm_type }} is raised in {{ $labels.job }}.'
          description: >-
            The quota is used up, so puts are refused. Compact the history or delete keys until a
            tenth of it is free.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotaused
      - alert: HoldfastQuotaUsed
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="no_space"}) > 0
        for: 5m
        labels: {severity: warning, cause: tenant_quota}
        annotations:
          summary: >-
            The tenant {{ or $labels.tenant "(other)" }} of {{ $labels.job }} has used up its quota.
          description: >-
            Its puts are refused, and other tenants are not affected. Ask its owner to compact or
            delete keys, or raise its limit.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastquotaused
      # Every member reports every alarm.
      - alert: HoldfastDataDamaged
        expr: |
          max by (job, alarm_type) (
            etcd_debugging_server_alarms{job="holdfast", alarm_type!="NOSPACE"}
          ) > 0
        labels: {severity: critical, cause: corrupt_alarm}
        annotations:
          summary: 'The alarm {{ $labels.alarm_type }} is raised in {{ $labels.job }}.'
          description: >-
            The data of the members differs, so all writes are refused. Find the member that
            differs, and replace it.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged
      - alert: HoldfastDataDamaged
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="corrupt"}) > 0
        labels: {severity: warning, cause: tenant_corrupt}
        annotations:
          summary: 'The alarm CORRUPT is raised in tenant {{ or $labels.tenant "(other)" }}.'
          description: >-
            Its writes are refused. Run "holdfastctl status" to see whether a member is damaged.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged
      - alert: HoldfastDataDamaged
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind=~"damaged|no_good_copy|awaiting_rollback"}) > 0
        labels: {severity: critical, cause: not_repairable}
        annotations:
          summary: 'A member of {{ $labels.job }} has damaged data.'
          description: >-
            The cluster cannot repair it. Run "holdfastctl status".
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged
      - alert: HoldfastDataDamaged
        expr: >-
          max by (job) (holdfast_health_problems{job="holdfast", kind=~"held|quarantined"}) > 0
          or max by (job) (increase(holdfast_repairs_total{job="holdfast"}[1d])) > 3.5
        for: 15m
        labels: {severity: warning, cause: repairs}
        annotations:
          summary: 'Repairs on a member of {{ $labels.job }} fail or recur.'
          description: Run "holdfastctl status", and check the member's disk.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged
      - alert: HoldfastDataDamaged
        # A new member can count a mismatch before its first scrape.
        expr: >-
          max by (job) (increase(holdfast_hash_mismatches_total{job="holdfast"}[1d])) > 0
          or max by (job) (
            holdfast_hash_mismatches_total{job="holdfast"}
            unless holdfast_hash_mismatches_total{job="holdfast"} offset 1h
          ) > 0
        labels: {severity: warning, cause: hashes_differ}
        annotations:
          summary: 'The data of members of {{ $labels.job }} has differed.'
          description: >-
            That means bad memory or a bug, even if the copy is repaired. Search the logs for
            "data corruption".
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatadamaged
      - alert: HoldfastDataNotVerified
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind="not_verified"}) > 0
        for: 1h
        labels: {severity: warning, cause: member_left_out}
        annotations:
          summary: 'The data of {{ $labels.job }} could not be verified on all members.'
          description: >-
            Damage would go unnoticed. Run "holdfastctl status" for the reason.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastdatanotverified
      - alert: HoldfastMoveFails
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="fenced_for_move"}) > 0
        for: 1m
        labels: {severity: critical, cause: fenced}
        annotations:
          summary: A move keeps tenant {{ or $labels.tenant "(other)" }} of {{ $labels.job }} fenced.
          description: It may not be served anywhere. Repair the target, or the connection to it.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmovefails
      - alert: HoldfastMoveFails
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="second_copy"}) > 0
        for: 1m
        labels: {severity: critical, cause: second_copy}
        annotations:
          summary: >-
            Two clusters serve tenant {{ or $labels.tenant "(other)" }} of {{ $labels.job }}.
          description: Its copies diverge. Choose one, and delete the tenant on the other cluster.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmovefails
      - alert: HoldfastMoveFails
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="lost_on_target"}) > 0
        for: 1m
        labels: {severity: warning, cause: lost_on_target}
        annotations:
          summary: >-
            The target of a move has lost tenant {{ or $labels.tenant "(other)" }} of {{ $labels.job }}.
          description: Open the source's copy, or delete it if it is not needed.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastmovefails
      - alert: HoldfastRootKeyFails
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind="root_key_unavailable"}) > 0
        for: 15m
        labels: {severity: warning, cause: unavailable}
        annotations:
          summary: 'The root key of a member of {{ $labels.job }} is unavailable.'
          description: >-
            It serves, but could not start again. Run "holdfastctl encryption status".
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrootkeyfails
      - alert: HoldfastRootKeyFails
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind="rewrap_fails"}) > 0
        for: 15m
        labels: {severity: warning, cause: rewrap_fails}
        annotations:
          summary: 'A keyring of {{ $labels.job }} cannot follow the rotations of its root key.'
          description: >-
            Retire no version of that key. Run "holdfastctl encryption rotate" for the reason.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrootkeyfails

  # The members export holdfast_backup_* only with --backup-url. The ages of a follower are NaN,
  # which max() ignores and ">= 0" drops.
  - name: holdfast-backup
    rules:
      - alert: HoldfastBackupIncomplete
        expr: |
          count by (job) (
            holdfast_backup_failures_total{job="holdfast"}
            or holdfast_health_problems{job="holdfast", kind="no_backup_url"} > 0
          ) unless count by (job) (
            holdfast_backup_age_seconds{job="holdfast"} >= 0
            and on (job, instance) etcd_server_is_leader{job="holdfast"} == 1
          )
        for: 5m
        labels: {severity: critical, cause: stopped}
        annotations:
          summary: 'No leader of {{ $labels.job }} reports a continuous backup.'
          description: >-
            The leader lacks --backup-url, or is not scraped. Give all members the same URL.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupincomplete
      - alert: HoldfastBackupIncomplete
        expr: |
          max by (job) (holdfast_backup_age_seconds{job="holdfast"}) / 60 > 0
            and on (job) holdfast_health_problems{job="holdfast", kind="backup_old"} > 0
          or max by (job) (holdfast_backup_age_seconds{job="holdfast"}) == +Inf
        # The age is infinite until a new leader has completed its first round.
        for: 2m
        labels: {severity: critical, cause: old}
        annotations:
          summary: >-
            The backups of {{ $labels.job }} lack the changes of the last
            {{ $value | printf "%.0f" }} minutes.
          description: >-
            The loss of all members would lose these changes. The log of the leader says why uploads
            fail.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupincomplete
      - alert: HoldfastBackupIncomplete
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind="no_backup_key"}) > 0
        for: 15m
        labels: {severity: warning, cause: no_backup_key}
        annotations:
          summary: 'A member of {{ $labels.job }} has tenants, but no backup key.'
          description: >-
            Its snapshots cannot include them. Give all members the same --backup-key-file.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupincomplete
      - alert: HoldfastBackupIncomplete
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="backup_lacks_import"}) > 0
        for: 1h
        labels: {severity: warning, cause: import}
        annotations:
          summary: 'The backup of {{ $labels.job }} lacks the keys of an unfinished import.'
          description: >-
            Keep its source until it is finished. "holdfastctl status" names the tenant.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupincomplete
      - alert: HoldfastBackupFails
        expr: sum by (job) (increase(holdfast_backup_failures_total{job="holdfast"}[10m])) > 0
        for: 15m
        labels: {severity: warning, cause: uploads}
        annotations:
          summary: 'The leader of {{ $labels.job }} fails to upload or verify backups.'
          description: >-
            Check the store behind --backup-url, its credentials and its free space. The log of the
            leader has the error.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupfails
      # Old backups are deleted once an hour, which is too rare for the rule above.
      - alert: HoldfastBackupFails
        expr: sum by (job) (increase(holdfast_backup_failures_total{job="holdfast"}[70m])) > 0
        for: 3h
        labels: {severity: warning, cause: deletions}
        annotations:
          summary: 'The backup of {{ $labels.job }} has had a failure in each of the last 3 hours.'
          description: >-
            If uploads work, the leader probably cannot delete old backups, and the store fills up.
            The log of the leader has the error.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupfails
      - alert: HoldfastBackupFails
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind="backup_not_verified"}) > 0
        for: 1h
        labels: {severity: warning, cause: not_verified}
        annotations:
          summary: 'The backup of {{ $labels.job }} was not verified within the last day.'
          description: >-
            It may not be restorable. "holdfastctl status" shows the error.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupfails
      - alert: HoldfastBackupFails
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind="backup_not_renewed"}) > 0
        for: 1h
        labels: {severity: warning, cause: not_renewed}
        annotations:
          summary: 'The newest backup of {{ $labels.job }} needs old objects.'
          description: >-
            Full backups fail or are too slow. A lifecycle rule may archive those objects.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastbackupfails

  - name: holdfast-certificates
    rules:
      - alert: HoldfastCertificateExpires
        expr: |
          (holdfast_certificate_not_after_seconds{job="holdfast"} - time()) / 3600
            and on (job, instance) holdfast_health_problems{job="holdfast", kind="server_certificate_expires"} > 0
        for: 1h
        labels: {severity: critical, cause: server}
        annotations:
          summary: >-
            The server certificate of {{ $labels.instance }}
            {{ if gt $value 0.0 }}expires in {{ $value | printf "%.0f" }} hours{{ else }}has
            expired{{ end }}.
          description: >-
            Clients refuse a member with an expired certificate. Replace the file, which the member
            loads without a restart.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastcertificateexpires
      - alert: HoldfastCertificateExpires
        expr: |
          ((
            holdfast_peer_certificate_not_after_seconds{job="holdfast"} == on (job, instance) group_left
              min by (job, instance) (holdfast_peer_certificate_not_after_seconds{job="holdfast"})
          ) - time()) / 3600
            and on (job, instance) holdfast_health_problems{job="holdfast", kind="peer_certificate_expires"} > 0
        for: 1h
        labels: {severity: critical, cause: peer}
        annotations:
          summary: >-
            The peer certificate "{{ $labels.certificate }}" of {{ $labels.instance }}
            {{ if gt $value 0.0 }}expires in {{ $value | printf "%.0f" }} hours{{ else }}has
            expired{{ end }}.
          description: >-
            Members refuse expired certificates, so the cluster can lose its quorum. Replace the
            file, which the member loads without a restart.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastcertificateexpires
      # This comes up to a week before the two rules above.
      - alert: HoldfastCertificateExpires
        expr: holdfast_certificates_ending{job="holdfast"} > 0
        for: 1h
        labels: {severity: warning, cause: reported}
        annotations:
          summary: >-
            {{ $labels.instance }} reports certificates or revocation lists that are invalid or
            expire soon.
          description: >-
            Members or clients are refused because of them, now or soon. The command "holdfastctl
            endpoint status --cluster -w json" names them.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastcertificateexpires
      - alert: HoldfastCertificateExpires
        expr: |
          ((
            holdfast_revocation_list_next_update_seconds{job="holdfast"} == on (job, instance) group_left
              min by (job, instance) (holdfast_revocation_list_next_update_seconds{job="holdfast"})
          ) - time()) / 3600
            and on (job, instance) holdfast_health_problems{job="holdfast", kind="revocation_list_expires"} > 0
        for: 30m
        labels: {severity: critical, cause: revocation_list}
        annotations:
          summary: 'The revocation list for {{ $labels.of }} on {{ $labels.instance }} has expired.'
          description: >-
            Profile strict refuses all certificates of a CA whose list expired seven days ago.
            Replace the file, which the member loads without a restart.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastcertificateexpires
      - alert: HoldfastTenantCertificateExpires
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="client_certificate_expires"}) > 0
        for: 15m
        labels: {severity: warning, cause: client}
        annotations:
          summary: 'A client certificate of tenant {{ or $labels.tenant "(other)" }} needs renewal.'
          description: The tenant's administrator finds it with "holdfastctl cert list".
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfasttenantcertificateexpires
      - alert: HoldfastTenantCertificateExpires
        expr: max by (job, tenant) (holdfast_health_problems{job="holdfast", kind="ca_expires"}) > 0
        for: 5m
        labels: {severity: warning, cause: ca}
        annotations:
          summary: 'A client CA of tenant {{ or $labels.tenant "(other)" }} expires soon, or has expired.'
          description: >-
            Its clients cannot connect after the expiry. The tenant's administrator must renew,
            replace or remove the CA.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfasttenantcertificateexpires
      - alert: HoldfastFilesNotLoaded
        expr: |
          holdfast_certificate_reloads_total{job="holdfast", result="failed"}
            and count_over_time(holdfast_certificate_reloads_total{job="holdfast"}[15m])
              < ignoring (result) group_left
                count_over_time(etcd_server_has_leader{job="holdfast"}[15m])
          or increase(holdfast_certificate_reloads_total{job="holdfast", result="failed"}[15m]) > 0
        labels: {severity: warning, cause: reload_failed}
        annotations:
          summary: '{{ $labels.instance }} has failed to reload its TLS files.'
          description: >-
            It continues with the old files, but it may not start again with the new ones. The log
            names the file and the reason.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastfilesnotloaded
      - alert: HoldfastFilesNotLoaded
        expr: max by (job) (holdfast_health_problems{job="holdfast", kind="reload_fails"}) > 0
        for: 15m
        labels: {severity: warning, cause: still_failing}
        annotations:
          summary: 'A member of {{ $labels.job }} still cannot load changed files.'
          description: >-
            A removed CA or key still works there. Run "holdfastctl status" for the file.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastfilesnotloaded

  - name: holdfast-security
    rules:
      # A new member reports 0 until it has its data, so all members must agree.
      - alert: HoldfastWithoutAuthentication
        expr: max by (job) (holdfast_auth_enabled{job="holdfast"}) == 0
        for: 15m
        labels: {severity: warning, cause: disabled}
        annotations:
          summary: 'Authentication is disabled in {{ $labels.job }}.'
          description: >-
            Every client that can connect can read and change all data, and create the user root.
            Create that user yourself, and enable authentication.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastwithoutauthentication
      - alert: HoldfastWithoutAuthentication
        expr: |
          max by (job) (holdfast_auth_enabled{job="holdfast"}) == 0
            and max by (job) (max_over_time(holdfast_auth_enabled{job="holdfast"}[1d])) == 1
        for: 1m
        labels: {severity: critical, cause: switched_off}
        annotations:
          summary: 'Somebody has disabled authentication in {{ $labels.job }} within the last day.'
          description: >-
            Every client that can connect has full access. Enable authentication again, and look up
            in the audit log who disabled it.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastwithoutauthentication
      - alert: HoldfastLoginsFail
        expr: |
          60 * sum by (job, instance) (rate(holdfast_logins_total{
            job="holdfast", result=~"blocked_source|blocked_user|wrong"
          }[5m])) > 12
        for: 10m
        labels: {severity: warning, cause: wrong_passwords}
        annotations:
          summary: '{{ $value | printf "%.0f" }} logins per minute fail on {{ $labels.instance }}.'
          description: >-
            Somebody is guessing passwords, or a program uses an old one. The audit log has the
            names and the addresses.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastloginsfail
      - alert: HoldfastLoginsFail
        expr: increase(holdfast_logins_total{job="holdfast", result="busy"}[5m]) > 0
        for: 6m
        labels: {severity: warning, cause: overload}
        annotations:
          summary: '{{ $labels.instance }} keeps refusing logins because it is overloaded.'
          description: >-
            More passwords arrive than the member can hash. Let clients keep their tokens, or give
            them certificates.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastloginsfail
      - alert: HoldfastLoginsFail
        expr: holdfast_oidc_issuers_failing{job="holdfast"} > 0
        for: 15m
        labels: {severity: warning, cause: issuer_keys}
        annotations:
          summary: '{{ $labels.instance }} gets no usable keys from an issuer of a tenant.'
          description: Its tokens are refused after --oidc-keys-max-age at the latest. The log names the cause.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastloginsfail
      - alert: HoldfastRequestsDenied
        expr: rate(holdfast_requests_denied_total{job="holdfast"}[5m]) > 1
        for: 10m
        labels: {severity: warning, cause: denied}
        annotations:
          summary: >-
            {{ $labels.instance }} denies {{ $value | printf "%.1f" }} requests per second for the
            reason "{{ $labels.reason }}".
          description: >-
            A client lacks a permission, or is probing for access. The audit log names the client.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastrequestsdenied
      - alert: HoldfastAuditFails
        expr: |
          increase(holdfast_audit_sink_errors_total{job="holdfast"}[15m]) > 0
            or holdfast_audit_sink_hanging{job="holdfast"} == 1
        for: 1m
        labels: {severity: critical, cause: sink_fails}
        annotations:
          summary: 'The audit sink {{ $labels.sink }} of {{ $labels.instance }} fails or hangs.'
          description: >-
            Records are lost, and requests under strict audit rules are refused while no sink works.
            Check the disk or the receiver of the sink.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastauditfails
      - alert: HoldfastAuditFails
        expr: |
          sum by (job, instance) (
            increase(holdfast_audit_lost_total{job="holdfast"}[15m])
              or increase(holdfast_audit_sink_lost_total{job="holdfast"}[15m])
          ) > 0
        labels: {severity: critical, cause: records_lost}
        annotations:
          summary: >-
            {{ $labels.instance }} lost {{ $value | printf "%.0f" }} audit records within
            15 minutes.
          description: >-
            A sink is slow, full or failing, and the log of the member names it. The audit log has
            a line of the type "lost" in place of the missing records.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastauditfails
      - alert: HoldfastAuditFails
        expr: increase(holdfast_audit_refused_requests_total{job="holdfast"}[5m]) > 0
        labels: {severity: critical, cause: requests_refused}
        annotations:
          summary: >-
            {{ $labels.instance }} refuses requests because no audit sink stores their record.
          description: >-
            They change access or are under a strict rule. Repair the sink, or change the rules and
            reload them.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastauditfails
