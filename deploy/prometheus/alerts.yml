# Alerts for whatever needs a person. docs/how-to/set-up-alerts.md says what to do about each.
#
# Each cluster is one job, whose name begins with "klamm". A rolling restart fires no alert if each
# node is back within five minutes. `promtool test rules alerts_test.yml` tests the rules.
groups:
  - name: klamm-nodes
    rules:
      # With service discovery, the target of a node that is gone disappears, and its `up` with it.
      # VoterLost and BrokerFenced report single nodes then.
      - alert: NoTargets
        expr: absent(up{job=~"klamm.*"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus has no target in a job whose name begins with "klamm".

      - alert: NodeDown
        expr: up{job=~"klamm.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond."

      # A node that crashes soon after each start may never be down for five minutes.
      - alert: NodeRestarting
        expr: changes(process_start_time_seconds{job=~"klamm.*"}[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 30 minutes."

      - alert: NodeNotReady
        expr: klamm_ready == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready. Its /readyz says why."

      # Not `sum(controller_active) != 1`, which has no result when all controllers are down.
      - alert: NoActiveController
        expr: count by (job) (up{job=~"klamm.*"}) unless count by (job) (controller_active == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no active controller, so failed leaders are not replaced."

      - alert: VoterLost
        expr: max by (job, voter) (raft_voter_lost) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Controller {{ $labels.voter }} does not take part in the quorum."

      - alert: BrokerFenced
        expr: max by (job, broker) (controller_broker_fenced) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.broker }} is fenced: it is down, or cannot reach the controllers."

      - alert: ControllerTaskFailing
        expr: max by (job, task) (controller_task_failing) == 1
        labels: {severity: critical}
        annotations:
          summary: "The task {{ $labels.task }} keeps failing. The active controller's log has the error."

      # Remove this rule if metadata.max.idle.interval.ms is 0: the last record may then be of any age.
      - alert: MetadataBehind
        expr: controller_last_applied_lag_seconds > 30 or broker_metadata_last_applied_lag_seconds > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The metadata of {{ $labels.instance }} is {{ $value | humanizeDuration }} old."

  - name: klamm-disks
    rules:
      # A broker keeps up to an eighth of its disk as a reserve, so the threshold must be above that.
      - alert: DiskNearlyFull
        expr: klamm_disk_free_bytes / klamm_disk_size_bytes < 0.15
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free."

      - alert: DiskFull
        expr: broker_disk_full == 1 or controller_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes because its disk is full."

      # `increase` misses what a process has counted before its first scrape, such as damage that it
      # finds when it starts. The second half of the expression covers that.
      - alert: DiskDamaged
        expr: |
          increase(raft_log_damage_total[1h]) > 0 or increase(broker_log_damage_total[1h]) > 0
          or (
            (raft_log_damage_total > 0 or broker_log_damage_total > 0)
            and time() - process_start_time_seconds < 60 * 60
          )
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged data on its disk in the last hour."

      - alert: DiskSlow
        expr: histogram_quantile(0.99, rate(raft_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The slowest 1% of the fsyncs of {{ $labels.instance }} take {{ $value | humanizeDuration }}."

      - alert: CertificateExpiring
        expr: klamm_certificate_expiry_seconds < 7 * 24 * 60 * 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.listener }} on {{ $labels.instance }} expires within a week."

  - name: klamm-partitions
    rules:
      - alert: OfflinePartitions
        expr: max by (job) (controller_offline_partitions and controller_active == 1) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader, so they can be neither read nor written."

      - alert: UnusablePartitions
        expr: broker_unusable_partitions > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the logs of {{ $value }} partitions."

      - alert: DamagedPartitions
        expr: broker_damaged_partitions > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged records in {{ $value }} partitions, and no copy to repair them."

      - alert: CoordinatorMemoryHigh
        expr: |
          broker_coordinator_memory_bytes
          / ignoring (coordinator) group_left broker_coordinator_memory_limit_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The {{ $labels.coordinator }} coordinator of {{ $labels.instance }} uses
            {{ $value | humanizePercentage }} of its memory limit.

      - alert: UpkeepFailing
        expr: broker_failed_upkeep_partitions > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Compaction or retention fails for {{ $value }} partitions of {{ $labels.instance }}."

      - alert: CoordinatorErrors
        expr: |
          increase(broker_coordinator_errors_total[1h]) > 0
          or (broker_coordinator_errors_total > 0 and time() - process_start_time_seconds < 60 * 60)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has failed to resume or expire a group or a transaction."

      - alert: CompactionStalled
        expr: broker_compaction_last_round_age_seconds > 3600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has finished no round of compaction for {{ $value | humanizeDuration }}."

      - alert: ClockWrong
        expr: max by (job, node) (abs(broker_clock_ahead_seconds)) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.node }} differs from the quorum's by {{ $value | humanizeDuration }}."

      - alert: ExpiryStalled
        expr: broker_expiry_delay_seconds > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps expired data for {{ $value | humanizeDuration }} longer."

      - alert: ExpiryPaused
        expr: max by (job) (controller_expiry_paused) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Retention is still paused after a restore or a quorum recovery."

      - alert: UnderMinIsrPartitions
        expr: sum by (job) (broker_under_min_isr_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions reject writes with acks=all: too few replicas are in sync."

      # Throughout a rolling restart, some partition lacks a replica. So each start of a node begins
      # the wait anew.
      - alert: UnderReplicatedPartitions
        expr: |
          sum by (job) (broker_under_replicated_partitions) > 0
          unless on (job) time() - process_start_time_seconds < 2 * 60
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have replicas that are not in sync."

      # The second half is as in DiskDamaged.
      - alert: RecordsLost
        expr: |
          increase(controller_unclean_elections_total[1h]) > 0
          or (controller_unclean_elections_total > 0 and time() - process_start_time_seconds < 60 * 60)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has elected a leader that may lack acknowledged records."

      # A coordinator aborts a transaction within seconds of its timeout, unless it has forgotten it.
      - alert: LateTransactions
        expr: broker_partitions_with_late_transactions > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A transaction hangs in {{ $value }} partitions of {{ $labels.instance }}, and blocks read_committed consumers."

      - alert: StrayPartitions
        expr: broker_stray_partitions > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} stray partitions, which may be the only copy of records."

      - alert: ControllerConnections
        expr: controller_connections >= 0.8 * controller_connections_max
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} connections. At its limit, brokers and voters cannot connect."

      - alert: LeaderUnreachable
        expr: broker_unreachable_leaders > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot fetch from {{ $value }} leaders. Its log has their addresses and the errors."

      - alert: GroupFallsBehind
        expr: sum by (job, consumergroup, topic) (kafka_consumergroup_lag) > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.consumergroup }} is {{ $value }} records behind in {{ $labels.topic }}."
