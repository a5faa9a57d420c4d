# Run with `promtool test rules alerts_test.yml`. Each series has a sample every minute: `1x3` is
# four samples of 1, and `_x3` is three minutes without a sample.
#
# The cases ask for the series ALERTS, so that they do not have to repeat the summaries.
rule_files:
  - alerts.yml

evaluation_interval: 1m

tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - {series: 'up{job="klamm", instance="c1"}', values: 1x60}
      - {series: 'process_start_time_seconds{job="klamm", instance="c1"}', values: 0x60}
      - {series: 'klamm_ready{job="klamm", instance="c1"}', values: 1x60}
      - {series: 'klamm_disk_free_bytes{job="klamm", instance="c1"}', values: 200x60}
      - {series: 'klamm_disk_size_bytes{job="klamm", instance="c1"}', values: 1000x60}
      - {series: 'controller_active{job="klamm", instance="c1"}', values: 1x60}
      - {series: 'controller_last_applied_lag_seconds{job="klamm", instance="c1"}', values: 0x60}
      - {series: 'controller_disk_full{job="klamm", instance="c1"}', values: 0x60}
      - {series: 'controller_offline_partitions{job="klamm", instance="c1"}', values: 0x60}
      - {series: 'controller_unclean_elections_total{job="klamm", instance="c1"}', values: 0x60}
      - {series: 'raft_log_damage_total{job="klamm", instance="c1"}', values: 0x60}
      - {series: 'raft_voter_lost{job="klamm", instance="c1", voter="1"}', values: 0x60}
      - {series: 'controller_broker_fenced{job="klamm", instance="c1", broker="1"}', values: 0x60}
      - {series: 'controller_task_failing{job="klamm", instance="c1", task="FenceBroker"}', values: 0x60}
      - {series: 'raft_fsync_seconds_bucket{job="klamm", instance="c1", le="0.01"}', values: 0+120x60}
      - {series: 'raft_fsync_seconds_bucket{job="klamm", instance="c1", le="+Inf"}', values: 0+120x60}
      - {series: 'up{job="klamm", instance="b1"}', values: 1x60}
      - {series: 'broker_metadata_last_applied_lag_seconds{job="klamm", instance="b1"}', values: 0.5x60}
      - {series: 'broker_disk_full{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_log_damage_total{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_coordinator_memory_bytes{job="klamm", instance="b1", coordinator="group"}', values: 800x60}
      - {series: 'broker_coordinator_memory_limit_bytes{job="klamm", instance="b1"}', values: 1000x60}
      - {series: 'broker_unusable_partitions{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_damaged_partitions{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_failed_upkeep_partitions{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_coordinator_errors_total{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_compaction_last_round_age_seconds{job="klamm", instance="b1"}', values: 15x60}
      - {series: 'broker_under_min_isr_partitions{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_under_replicated_partitions{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_partitions_with_late_transactions{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_stray_partitions{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_clock_ahead_seconds{job="klamm", instance="b1", node="broker-1"}', values: 0.1x60}
      - {series: 'broker_expiry_delay_seconds{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'broker_unreachable_leaders{job="klamm", instance="b1"}', values: 0x60}
      - {series: 'controller_expiry_paused{job="klamm", instance="c1"}', values: 0x60}
      - {series: 'controller_connections{job="klamm", instance="c1"}', values: 9x60}
      - {series: 'controller_connections_max{job="klamm", instance="c1"}', values: 512x60}
      - {series: 'kafka_consumergroup_lag{job="klamm", instance="b1", consumergroup="g", topic="t"}', values: 500x60}
      - {series: 'klamm_certificate_expiry_seconds{job="klamm", instance="b1", listener="SSL"}', values: 2592000-60x60}
      # Not a node of Klamm.
      - {series: 'up{job="postgres", instance="db"}', values: 0x60}
      - {series: 'process_start_time_seconds{job="postgres", instance="db"}', values: 0+60x60}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 1h
        exp_samples: []

  # The controllers stop in the minutes 5, 10 and 15, the brokers in the minutes 20, 27 and 34. Each
  # is down for four minutes. A broker then needs three minutes to catch up.
  - name: a rolling restart
    interval: 1m
    input_series:
      - {series: 'up{job="klamm", instance="c1"}', values: 1x4 0x3 1x51}
      - {series: 'process_start_time_seconds{job="klamm", instance="c1"}', values: 0x4 stale _x3 540x51}
      - {series: 'klamm_ready{job="klamm", instance="c1"}', values: 1x4 stale _x3 0 1x50}
      - {series: 'controller_active{job="klamm", instance="c1"}', values: 1x4 stale _x3 0x1 1x49}
      - {series: 'controller_last_applied_lag_seconds{job="klamm", instance="c1"}', values: 0x4 stale _x3 240 0x50}
      - {series: 'up{job="klamm", instance="c2"}', values: 1x9 0x3 1x46}
      - {series: 'process_start_time_seconds{job="klamm", instance="c2"}', values: 0x9 stale _x3 840x46}
      - {series: 'klamm_ready{job="klamm", instance="c2"}', values: 1x9 stale _x3 0 1x45}
      - {series: 'controller_active{job="klamm", instance="c2"}', values: 0x5 1x3 stale _x3 0x46}
      - {series: 'controller_last_applied_lag_seconds{job="klamm", instance="c2"}', values: 0x9 stale _x3 240 0x45}
      - {series: 'up{job="klamm", instance="c3"}', values: 1x14 0x3 1x41}
      - {series: 'process_start_time_seconds{job="klamm", instance="c3"}', values: 0x14 stale _x3 1140x41}
      - {series: 'klamm_ready{job="klamm", instance="c3"}', values: 1x14 stale _x3 0 1x40}
      - {series: 'controller_last_applied_lag_seconds{job="klamm", instance="c3"}', values: 0x14 stale _x3 240 0x40}
      - {series: 'up{job="klamm", instance="b1"}', values: 1x19 0x3 1x36}
      - {series: 'process_start_time_seconds{job="klamm", instance="b1"}', values: 0x19 stale _x3 1440x36}
      - {series: 'klamm_ready{job="klamm", instance="b1"}', values: 1x19 stale _x3 0x2 1x33}
      - {series: 'broker_under_replicated_partitions{job="klamm", instance="b1"}', values: 0x19 stale _x3 0x2 5x13 0x19}
      - {series: 'up{job="klamm", instance="b2"}', values: 1x26 0x3 1x29}
      - {series: 'process_start_time_seconds{job="klamm", instance="b2"}', values: 0x26 stale _x3 1860x29}
      - {series: 'klamm_ready{job="klamm", instance="b2"}', values: 1x26 stale _x3 0x2 1x26}
      - {series: 'broker_under_replicated_partitions{job="klamm", instance="b2"}', values: 0x19 5x6 stale _x3 0x2 5x6 0x19}
      - {series: 'up{job="klamm", instance="b3"}', values: 1x33 0x3 1x22}
      - {series: 'process_start_time_seconds{job="klamm", instance="b3"}', values: 0x33 stale _x3 2280x22}
      - {series: 'klamm_ready{job="klamm", instance="b3"}', values: 1x33 stale _x3 0x2 1x19}
      - {series: 'broker_under_replicated_partitions{job="klamm", instance="b3"}', values: 0x19 5x13 stale _x3 0x22}
      - {series: 'raft_voter_lost{job="klamm", instance="c2", voter="1"}', values: _x6 1x2 0 stale}
      - {series: 'raft_voter_lost{job="klamm", instance="c1", voter="2"}', values: 0x4 stale _x5 1x2 0x46}
      - {series: 'raft_voter_lost{job="klamm", instance="c1", voter="3"}', values: 0x4 stale _x5 0x3 1x3 0x41}
      - {series: 'controller_broker_fenced{job="klamm", instance="c1", broker="1"}', values: 0x4 stale _x5 0x8 1x3 0x36}
      - {series: 'controller_broker_fenced{job="klamm", instance="c1", broker="2"}', values: 0x4 stale _x5 0x15 1x3 0x29}
      - {series: 'controller_broker_fenced{job="klamm", instance="c1", broker="3"}', values: 0x4 stale _x5 0x22 1x3 0x22}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 1h
        exp_samples: []

  - name: all targets disappear
    interval: 1m
    input_series:
      - {series: 'up{job="klamm", instance="b1"}', values: 1x2 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="NoTargets", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="NoTargets"}', value: 1}

  - name: a node is down
    interval: 1m
    input_series:
      - {series: 'up{job="klamm", instance="b1"}', values: 1x2 0x10}
      - {series: 'up{job="klamm", instance="b2"}', values: 1x13}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="NodeDown", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{instance="b1"}', value: 1}

  - name: a node crashes again and again
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="klamm", instance="b1"}', values: 0+60x10}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="NodeRestarting", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{instance="b1"}', value: 1}

  - name: a node does not become ready
    interval: 1m
    input_series:
      - {series: 'klamm_ready{job="klamm", instance="b1"}', values: 0x20}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="NodeNotReady", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{instance="b1"}', value: 1}

  - name: the majority is lost, and then the last controller, while another cluster is healthy
    interval: 1m
    input_series:
      - {series: 'up{job="klamm", instance="c1"}', values: 1x10 0x10}
      - {series: 'controller_active{job="klamm", instance="c1"}', values: 1x2 0x7 stale}
      - {series: 'up{job="klamm-other", instance="other"}', values: 1x20}
      - {series: 'controller_active{job="klamm-other", instance="other"}', values: 1x20}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="NoActiveController", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{job="klamm"}', value: 1}
      - expr: count by (job) (ALERTS{alertname="NoActiveController", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{job="klamm"}', value: 1}

  - name: a voter is lost, and the active controller changes meanwhile
    interval: 1m
    input_series:
      - {series: 'raft_voter_lost{job="klamm", instance="c1", voter="3"}', values: 1x3 stale}
      - {series: 'raft_voter_lost{job="klamm", instance="c2", voter="3"}', values: _x4 1x3}
    promql_expr_test:
      - expr: count by (voter) (ALERTS{alertname="VoterLost", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{voter="3"}', value: 1}

  - name: a broker stays fenced
    interval: 1m
    input_series:
      - {series: 'controller_broker_fenced{job="klamm", instance="c1", broker="2"}', values: 1x10}
    promql_expr_test:
      - expr: count by (broker) (ALERTS{alertname="BrokerFenced", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{broker="2"}', value: 1}

  - name: a periodic task keeps failing
    interval: 1m
    input_series:
      - {series: 'controller_task_failing{job="klamm", instance="c1", task="FenceBroker"}', values: 0 1x2}
      - {series: 'controller_task_failing{job="klamm", instance="c1", task="NoOp"}', values: 0x3}
    promql_expr_test:
      - expr: count by (task) (ALERTS{alertname="ControllerTaskFailing", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{task="FenceBroker"}', value: 1}

  - name: nodes apply no more metadata
    interval: 1m
    input_series:
      - {series: 'controller_last_applied_lag_seconds{job="klamm", instance="c2"}', values: 0+60x10}
      - {series: 'broker_metadata_last_applied_lag_seconds{job="klamm", instance="b1"}', values: 0+60x10}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="MetadataBehind", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{instance="c2"}', value: 1}
          - {labels: '{instance="b1"}', value: 1}

  - name: a disk is nearly full
    interval: 1m
    input_series:
      - {series: 'klamm_disk_free_bytes{job="klamm", instance="b1"}', values: 140x10}
      - {series: 'klamm_disk_size_bytes{job="klamm", instance="b1"}', values: 1000x10}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DiskNearlyFull", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{instance="b1"}', value: 1}

  - name: disks are full
    interval: 1m
    input_series:
      - {series: 'controller_disk_full{job="klamm", instance="c1"}', values: 0 1}
      - {series: 'broker_disk_full{job="klamm", instance="b1"}', values: 0 1}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DiskFull", alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{instance="c1"}', value: 1}
          - {labels: '{instance="b1"}', value: 1}

  - name: nodes find damage while they run
    interval: 1m
    input_series:
      - {series: 'raft_log_damage_total{job="klamm", instance="c1"}', values: 0 1x70}
      - {series: 'broker_log_damage_total{job="klamm", instance="b1"}', values: 0 1x70}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DiskDamaged", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{instance="c1"}', value: 1}
          - {labels: '{instance="b1"}', value: 1}
      - expr: count by (instance) (ALERTS{alertname="DiskDamaged", alertstate="firing"})
        eval_time: 70m
        exp_samples: []

  - name: nodes find damage before their first scrape
    interval: 1m
    input_series:
      - {series: 'raft_log_damage_total{job="klamm", instance="c1"}', values: 1x70}
      - {series: 'process_start_time_seconds{job="klamm", instance="c1"}', values: 0x70}
      - {series: 'broker_log_damage_total{job="klamm", instance="b1"}', values: 1x70}
      - {series: 'process_start_time_seconds{job="klamm", instance="b1"}', values: 0x70}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DiskDamaged", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{instance="c1"}', value: 1}
          - {labels: '{instance="b1"}', value: 1}
      - expr: count by (instance) (ALERTS{alertname="DiskDamaged", alertstate="firing"})
        eval_time: 70m
        exp_samples: []

  - name: a tenth of the fsyncs is slow
    interval: 1m
    input_series:
      - {series: 'raft_fsync_seconds_bucket{job="klamm", instance="c1", le="0.1"}', values: 0+90x20}
      - {series: 'raft_fsync_seconds_bucket{job="klamm", instance="c1", le="0.25"}', values: 0+100x20}
      - {series: 'raft_fsync_seconds_bucket{job="klamm", instance="c1", le="+Inf"}', values: 0+100x20}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DiskSlow", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{instance="c1"}', value: 1}

  - name: partitions are offline, and later only in the view of a standby that is behind
    interval: 1m
    input_series:
      - {series: 'controller_active{job="klamm", instance="c1"}', values: 1x10}
      - {series: 'controller_offline_partitions{job="klamm", instance="c1"}', values: 2x5 0x5}
      - {series: 'controller_active{job="klamm", instance="c2"}', values: 0x10}
      - {series: 'controller_offline_partitions{job="klamm", instance="c2"}', values: 2x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OfflinePartitions", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{job="klamm"}', value: 1}
      - expr: count by (job) (ALERTS{alertname="OfflinePartitions", alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  - name: a broker cannot use logs
    interval: 1m
    input_series:
      - {series: 'broker_unusable_partitions{job="klamm", instance="b1"}', values: 3x5}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="UnusablePartitions", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{instance="b1"}', value: 1}

  - name: damage is repaired on one broker, and not on another
    interval: 1m
    input_series:
      - {series: 'broker_damaged_partitions{job="klamm", instance="b1"}', values: 1 0x9}
      - {series: 'broker_damaged_partitions{job="klamm", instance="b2"}', values: 1x10}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DamagedPartitions", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{instance="b2"}', value: 1}

  - name: a late transaction has just timed out on one broker, and hangs on another
    interval: 1m
    input_series:
      - {series: 'broker_partitions_with_late_transactions{job="klamm", instance="b1"}', values: 0x8 1 1}
      - {series: 'broker_partitions_with_late_transactions{job="klamm", instance="b2"}', values: 1x10}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="LateTransactions", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{instance="b2"}', value: 1}

  - name: compaction works again on one broker, and not on another
    interval: 1m
    input_series:
      - {series: 'broker_failed_upkeep_partitions{job="klamm", instance="b1"}', values: 1 0x4}
      - {series: 'broker_failed_upkeep_partitions{job="klamm", instance="b2"}', values: 1x5}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="UpkeepFailing", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{instance="b2"}', value: 1}

  - name: a group fails on a running broker, and on another before its first scrape
    interval: 1m
    input_series:
      - {series: 'broker_coordinator_errors_total{job="klamm", instance="b1"}', values: 0 0 1x70}
      - {series: 'broker_coordinator_errors_total{job="klamm", instance="b2"}', values: 1x72}
      - {series: 'process_start_time_seconds{job="klamm", instance="b2"}', values: 0x72}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="CoordinatorErrors", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{instance="b1"}', value: 1}
          - {labels: '{instance="b2"}', value: 1}
      - expr: count by (instance) (ALERTS{alertname="CoordinatorErrors", alertstate="firing"})
        eval_time: 70m
        exp_samples: []

  - name: one broker finishes a long round of compaction, and another does not
    interval: 10m
    input_series:
      - {series: 'broker_compaction_last_round_age_seconds{job="klamm", instance="b1"}', values: 0+600x5 15x2}
      - {series: 'broker_compaction_last_round_age_seconds{job="klamm", instance="b2"}', values: 0+600x8}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="CompactionStalled", alertstate="firing"})
        eval_time: 72m
        exp_samples:
          - {labels: '{instance="b2"}', value: 1}

  - name: a clock is wrong
    interval: 1m
    input_series:
      - {series: 'broker_clock_ahead_seconds{job="klamm", instance="b1", node="broker-1"}', values: -3600x6}
      - {series: 'broker_clock_ahead_seconds{job="klamm", instance="b1", node="controller-101"}', values: 0.1x6}
      - {series: 'broker_expiry_delay_seconds{job="klamm", instance="b1"}', values: 3599x6}
      - {series: 'broker_expiry_delay_seconds{job="klamm", instance="b2"}', values: 0x6}
    promql_expr_test:
      - expr: count by (node) (ALERTS{alertname="ClockWrong", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{node="broker-1"}', value: 1}
      - expr: count by (instance) (ALERTS{alertname="ExpiryStalled", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{instance="b1"}', value: 1}

  - name: nobody resumes retention
    interval: 1m
    input_series:
      - {series: 'controller_expiry_paused{job="klamm", instance="c1"}', values: 1x31}
    promql_expr_test:
      - expr: count(ALERTS{alertname="ExpiryPaused", alertstate="firing"})
        eval_time: 31m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: too few replicas are in sync
    interval: 1m
    input_series:
      - {series: 'broker_under_min_isr_partitions{job="klamm", instance="b1"}', values: 3x5}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="UnderMinIsrPartitions", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{job="klamm"}', value: 1}

  - name: a replica does not catch up
    interval: 1m
    input_series:
      - {series: 'broker_under_replicated_partitions{job="klamm", instance="b1"}', values: 3x20}
      - {series: 'process_start_time_seconds{job="klamm", instance="b1"}', values: 0x20}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="UnderReplicatedPartitions", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{job="klamm"}', value: 1}

  - name: unclean elections, one of them before the first scrape
    interval: 1m
    input_series:
      - {series: 'controller_unclean_elections_total{job="klamm", instance="c1"}', values: 0 1x70}
      - {series: 'controller_unclean_elections_total{job="klamm", instance="c2"}', values: 1x70}
      - {series: 'process_start_time_seconds{job="klamm", instance="c2"}', values: 0x70}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RecordsLost", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{instance="c1"}', value: 1}
          - {labels: '{instance="c2"}', value: 1}
      - expr: count by (instance) (ALERTS{alertname="RecordsLost", alertstate="firing"})
        eval_time: 70m
        exp_samples: []

  - name: a certificate is not renewed
    interval: 1m
    input_series:
      - {series: 'klamm_certificate_expiry_seconds{job="klamm", instance="b1", listener="SSL"}', values: 604800-60x10}
    promql_expr_test:
      - expr: count by (listener) (ALERTS{alertname="CertificateExpiring", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{listener="SSL"}', value: 1}

  - name: a broker keeps a stray partition
    interval: 1m
    input_series:
      - {series: 'broker_stray_partitions{job="klamm", instance="b1"}', values: 0 1}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="StrayPartitions", alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{instance="b1"}', value: 1}

  - name: a controller has used 80 % of its connections
    interval: 1m
    input_series:
      - {series: 'controller_connections{job="klamm", instance="c1"}', values: 450x5}
      - {series: 'controller_connections_max{job="klamm", instance="c1"}', values: 512x5}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="ControllerConnections", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{instance="c1"}', value: 1}

  - name: a follower has been unable to fetch from a leader for a minute
    interval: 1m
    input_series:
      - {series: 'broker_unreachable_leaders{job="klamm", instance="b1"}', values: 1x5}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="LeaderUnreachable", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{instance="b1"}', value: 1}

  - name: a group falls behind
    interval: 1m
    input_series:
      - {series: 'kafka_consumergroup_lag{job="klamm", instance="b1", consumergroup="g", topic="t", partition="0"}', values: 6000x10}
      - {series: 'kafka_consumergroup_lag{job="klamm", instance="b1", consumergroup="g", topic="t", partition="1"}', values: 6000x10}
    promql_expr_test:
      - expr: count by (consumergroup) (ALERTS{alertname="GroupFallsBehind", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{consumergroup="g"}', value: 1}

  - name: transactional ids pile up on one broker, until its limit is raised
    interval: 1m
    input_series:
      - {series: 'broker_coordinator_memory_bytes{job="klamm", instance="b1", coordinator="group"}', values: 10x30}
      - {series: 'broker_coordinator_memory_bytes{job="klamm", instance="b1", coordinator="transaction"}', values: 900x30}
      - {series: 'broker_coordinator_memory_limit_bytes{job="klamm", instance="b1"}', values: 1000x20 2000x9}
    promql_expr_test:
      - expr: count by (coordinator) (ALERTS{alertname="CoordinatorMemoryHigh", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{coordinator="transaction"}', value: 1}
      - expr: count by (coordinator) (ALERTS{alertname="CoordinatorMemoryHigh", alertstate="firing"})
        eval_time: 25m
        exp_samples: []
