# `promtool test rules alerts_test.yml`: a healthy cluster fires no alert, and each fault fires its own.

rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster
    interval: 15s
    input_series:
      - {series: 'up{job="strandline",instance="a"}', values: "1x240"}
      - {series: 'strandline_node_registered{instance="a"}', values: "1x240"}
      - {series: 'strandline_raft_has_leader{instance="a"}', values: "1x240"}
      - {series: 'strandline_offline_partitions{instance="a"}', values: "0x240"}
      - {series: 'strandline_under_min_isr_partitions{instance="a"}', values: "0x240"}
      - {series: 'strandline_at_min_isr_partitions{instance="a"}', values: "0x240"}
      - {series: 'strandline_under_replicated_partitions{instance="a"}', values: "0x240"}
      - {series: 'strandline_unopened_partitions{instance="a"}', values: "0x240"}
      - {series: 'strandline_damaged_partitions{instance="a"}', values: "0x240"}
      - {series: 'strandline_damage_found_total{instance="a"}', values: "2x240"}
      - {series: 'strandline_storage_free_bytes{instance="a"}', values: "100000000000x240"}
      - {series: 'strandline_storage_reserved_bytes{instance="a"}', values: "1000000000x240"}
      - {series: 'strandline_journal_flush_duration_seconds_bucket{instance="a",le="0.01"}', values: "0+100x240"}
      - {series: 'strandline_journal_flush_duration_seconds_bucket{instance="a",le="0.5"}', values: "0+100x240"}
      - {series: 'strandline_journal_flush_duration_seconds_bucket{instance="a",le="+Inf"}', values: "0+100x240"}
      - {series: 'strandline_group_lag_records{group="g",topic="t",instance="a"}', values: "900000-100x240"}
      - {series: 'strandline_group_lag_seconds{group="g",topic="t",instance="a"}', values: "9000-1x240"}
      - {series: 'strandline_group_missed_records{group="g",topic="t",instance="a"}', values: "0x240"}
      - {series: 'strandline_group_members{group="g",instance="a"}', values: "2x240"}
      - {series: 'strandline_connections_unserved_total{instance="a",listener="kafka",reason="refused"}', values: "7x240"}
      - {series: 'strandline_node_info{instance="a",node="1"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="a",node="1",state="up"}', values: "1x240"}
      - {series: 'strandline_transactions_overdue_seconds{instance="a"}', values: "0.5x240"}
      - {series: 'strandline_transactions_swept_total{instance="a"}', values: "1x240"}
      - {series: 'strandline_link_partitions{instance="a",link="l",state="copying"}', values: "6x240"}
      - {series: 'strandline_link_partitions{instance="a",link="l",state="stopped"}', values: "0x240"}
      - {series: 'strandline_link_lag_seconds{instance="a",link="l"}', values: "0.5x240"}
      - {series: 'strandline_link_unmeasured_partitions{instance="a",link="l"}', values: "0x240"}
      - {series: 'strandline_link_problems{instance="a",link="l"}', values: "0x240"}
      - {series: 'strandline_link_cut_records_total{instance="a",link="l"}', values: "3x240"}
      - {series: 'strandline_link_missed_records_total{instance="a",link="l"}', values: "3x240"}
      - {series: 'strandline_link_stray_writes_total{instance="a",link="l"}', values: "3x240"}
      - {series: 'strandline_http_refused_total{instance="a",reason="rate-limited"}', values: "0+1x240"}
      - {series: 'strandline_http_requests_total{instance="a",method="POST",route="/produce",status="2xx"}', values: "0+100x240"}
      - {series: 'strandline_http_requests_total{instance="a",method="POST",route="/produce",status="5xx"}', values: "0x240"}
      - {series: 'strandline_ingest_store_up{instance="a"}', values: "1x240"}
      - {series: 'strandline_ingest_dead_letters_total{instance="a"}', values: "3x240"}
      - {series: 'strandline_ingest_archive_up{instance="a"}', values: "1x240"}
      - {series: 'strandline_ingest_webhook_up{instance="a",webhook="w"}', values: "1x240"}
      - {series: 'strandline_ingest_webhook_messages{instance="a",webhook="w",state="pending"}', values: "3x240"}
      - {series: 'strandline_ingest_webhook_messages{instance="a",webhook="w",state="dead"}', values: "0x240"}
      - {series: 'strandline_dedup_keys_forgotten_total{instance="a"}', values: "0x240"}
      - {series: 'process_start_time_seconds{job="strandline",instance="a"}', values: "1000x240"}
      - {series: 'strandline_metrics_omitted{instance="a",kind="partition"}', values: "0x240"}
      - {series: 'strandline_disk_health{instance="a",health="stalled"}', values: "0x240"}
      - {series: 'strandline_certificate_expiry_timestamp_seconds{instance="a",listener="kafka"}', values: "9000000x240"}
      - {series: 'strandline_raft_spare_voters{instance="a"}', values: "1x240"}
      - {series: 'strandline_raft_voters{instance="a"}', values: "3x240"}
      - {series: 'strandline_problems{instance="a"}', values: "0x240"}
      - {series: 'process_open_fds{job="strandline",instance="a"}', values: "100x240"}
      - {series: 'process_max_fds{job="strandline",instance="a"}', values: "1024x240"}
      - {series: 'strandline_clock_ahead_seconds{instance="a"}', values: "-0.2x240"}
      - {series: 'strandline_open_to_strangers{instance="a"}', values: "0x240"}
      - {series: 'strandline_build_info{instance="a",version="1",commit="c"}', values: "1x240"}
      - {series: 'strandline_unserved_partitions{instance="a"}', values: "0x240"}
      - {series: 'strandline_node_cut_off{instance="a"}', values: "0x240"}
      - {series: 'strandline_kafka_listener_missing{instance="a"}', values: "0x240"}
      - {series: 'strandline_rack_dependent_partitions{instance="a"}', values: "0x240"}
      - {series: 'strandline_raft_rack_dependent{instance="a"}', values: "0x240"}
      - {series: 'strandline_racks{instance="a"}', values: "3x240"}
    promql_expr_test:
      # Without alertstate this covers pending alerts too: none may even start its `for` period.
      - {expr: ALERTS, eval_time: 55m, exp_samples: []}

  - name: StrandlineNodeDown
    interval: 15s
    input_series:
      - {series: 'up{job="strandline",instance="a"}', values: "0x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineNodeDown",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNodeDown",alertstate="firing",instance="a",job="strandline",severity="warning"}', value: 1}]

  - name: StrandlineNodeNotRegistered
    interval: 15s
    input_series:
      - {series: 'strandline_node_registered{instance="a"}', values: "0x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineNodeNotRegistered",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNodeNotRegistered",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineNoMetadataLeader
    interval: 15s
    input_series:
      - {series: 'strandline_raft_has_leader{instance="a"}', values: "0x240"}
      - {series: 'strandline_raft_has_leader{instance="b"}', values: "0x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineNoMetadataLeader",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNoMetadataLeader",alertstate="firing",severity="critical"}', value: 1}]

  - name: StrandlineOfflinePartitions
    interval: 15s
    input_series:
      - {series: 'strandline_offline_partitions{instance="a"}', values: "2x240"}
      - {series: 'strandline_offline_partitions{instance="b"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineOfflinePartitions",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineOfflinePartitions",alertstate="firing",severity="critical"}', value: 1}]

  - name: StrandlineUnderMinIsr
    interval: 15s
    input_series:
      - {series: 'strandline_under_min_isr_partitions{instance="a"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineUnderMinIsr",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineUnderMinIsr",alertstate="firing",severity="critical"}', value: 1}]

  - name: StrandlineAtMinIsr
    interval: 15s
    input_series:
      - {series: 'strandline_at_min_isr_partitions{instance="a"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineAtMinIsr",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineAtMinIsr",alertstate="firing",severity="warning"}', value: 1}]

  - name: StrandlineUnderReplicated
    interval: 15s
    input_series:
      - {series: 'strandline_under_replicated_partitions{instance="a"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineUnderReplicated",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineUnderReplicated",alertstate="firing",severity="warning"}', value: 1}]

  - name: StrandlineUnopenedPartitions
    interval: 15s
    input_series:
      - {series: 'strandline_unopened_partitions{instance="a"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineUnopenedPartitions",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineUnopenedPartitions",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineDamageFound
    interval: 15s
    input_series:
      - {series: 'strandline_damage_found_total{instance="a"}', values: "0x100 1x139"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineDamageFound",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineDamageFound",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineDiskFull
    interval: 15s
    input_series:
      - {series: 'strandline_storage_free_bytes{instance="a"}', values: "5x240"}
      - {series: 'strandline_storage_reserved_bytes{instance="a"}', values: "10x240"}
      - {series: 'strandline_storage_free_bytes{instance="empty"}', values: "5x240"}
      - {series: 'strandline_storage_reserved_bytes{instance="empty"}', values: "10x240"}
      - {series: 'strandline_replicas{instance="empty"}', values: "0x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineDiskFull",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineDiskFull",alertstate="firing",instance="a",severity="critical"}', value: 1}]

  - name: StrandlineDiskNearlyFull
    interval: 15s
    input_series:
      - {series: 'strandline_storage_free_bytes{instance="a"}', values: "25x240"}
      - {series: 'strandline_storage_reserved_bytes{instance="a"}', values: "10x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineDiskNearlyFull",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineDiskNearlyFull",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineDiskNearlyFull
    interval: 15s
    input_series:
      - {series: 'strandline_storage_free_bytes{instance="a"}', values: "50000-50x240"}
      - {series: 'strandline_storage_reserved_bytes{instance="a"}', values: "10x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineDiskNearlyFull",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineDiskNearlyFull",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineFlushSlow
    interval: 15s
    input_series:
      - {series: 'strandline_journal_flush_duration_seconds_bucket{instance="a",le="0.01"}', values: "0+50x240"}
      - {series: 'strandline_journal_flush_duration_seconds_bucket{instance="a",le="0.5"}', values: "0+100x240"}
      - {series: 'strandline_journal_flush_duration_seconds_bucket{instance="a",le="+Inf"}', values: "0+100x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineFlushSlow",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineFlushSlow",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineGroupLagGrows
    interval: 15s
    input_series:
      - {series: 'strandline_group_lag_records{group="g",topic="t",instance="a"}', values: "20000+10x240"}
      - {series: 'strandline_group_lag_records{group="small",topic="t",instance="a"}', values: "10+1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineGroupLagGrows",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineGroupLagGrows",alertstate="firing",group="g",severity="warning"}', value: 1}]

  - name: StrandlineTransactionOverdue
    interval: 15s
    input_series:
      - {series: 'strandline_transactions_overdue_seconds{instance="a"}', values: "0+15x240"}
      - {series: 'strandline_transactions_overdue_seconds{instance="b"}', values: "0+15x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineTransactionOverdue",alertstate="firing"}
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineTransactionOverdue",alertstate="firing",severity="critical"}', value: 1}]

  - name: StrandlineTransactionSwept
    interval: 15s
    input_series:
      - {series: 'strandline_transactions_swept_total{instance="a"}', values: "0x100 1x140"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineTransactionSwept",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineTransactionSwept",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineGatewayRefuses
    interval: 15s
    input_series:
      - {series: 'strandline_http_refused_total{instance="a",reason="rate-limited"}', values: "0+20x240"}
      - {series: 'strandline_http_requests_total{instance="a",status="429"}', values: "0+20x240"}
      - {series: 'strandline_http_requests_total{instance="a",status="2xx"}', values: "0+100x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineGatewayRefuses",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineGatewayRefuses",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineGatewayFails
    interval: 15s
    input_series:
      - {series: 'strandline_http_requests_total{instance="a",status="5xx"}', values: "0+2x240"}
      - {series: 'strandline_http_requests_total{instance="a",status="2xx"}', values: "0+100x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineGatewayFails",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineGatewayFails",alertstate="firing",instance="a",severity="critical"}', value: 1}]

  - name: StrandlineIngestStoreDown
    interval: 15s
    input_series:
      - {series: 'strandline_ingest_store_up{instance="a"}', values: "0x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineIngestStoreDown",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineIngestStoreDown",alertstate="firing",instance="a",severity="critical"}', value: 1}]

  - name: StrandlineDeadLetters
    interval: 15s
    input_series:
      - {series: 'strandline_ingest_dead_letters_total{instance="a"}', values: "0x220 1x19"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineDeadLetters",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineDeadLetters",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineArchiveFailing
    interval: 15s
    input_series:
      - {series: 'strandline_ingest_archive_up{instance="a"}', values: "1x160 0x79"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineArchiveFailing",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineArchiveFailing",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineWebhookDown
    interval: 15s
    input_series:
      - {series: 'strandline_ingest_webhook_up{instance="a",webhook="w"}', values: "1x160 0x79"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineWebhookDown",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineWebhookDown",alertstate="firing",webhook="w",severity="warning"}', value: 1}]

  - name: StrandlineWebhookDeadEnd
    interval: 15s
    input_series:
      - {series: 'strandline_ingest_webhook_messages{instance="a",webhook="w",state="dead"}', values: "0x220 2x19"}
      - {series: 'strandline_ingest_webhook_messages{instance="b",webhook="w",state="dead"}', values: "0x220 2x19"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineWebhookDeadEnd",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineWebhookDeadEnd",alertstate="firing",webhook="w",severity="warning"}', value: 1}]

  - name: StrandlineKeysForgotten
    interval: 15s
    input_series:
      - {series: 'strandline_dedup_keys_forgotten_total{instance="a"}', values: "0x220 9x19"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineKeysForgotten",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineKeysForgotten",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineRestarts
    interval: 15s
    input_series:
      - {series: 'process_start_time_seconds{job="strandline",instance="a"}', values: "0x200 1x9 2x9 3x9 4x9"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineRestarts",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineRestarts",alertstate="firing",instance="a",job="strandline",severity="warning"}', value: 1}]

  - name: StrandlineSeriesOmitted
    interval: 15s
    input_series:
      - {series: 'strandline_metrics_omitted{instance="a",kind="topic"}', values: "7x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineSeriesOmitted",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineSeriesOmitted",alertstate="firing",kind="topic",severity="info"}', value: 1}]

  - name: StrandlineDiskStalled
    interval: 15s
    input_series:
      - {series: 'strandline_disk_health{instance="a",health="stalled"}', values: "1x50"}
      - {series: 'strandline_disk_health{instance="a",health="healthy"}', values: "0x50"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineDiskStalled",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineDiskStalled",alertstate="firing",health="stalled",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineCertificateExpired
    interval: 15s
    input_series:
      - {series: 'strandline_certificate_expiry_timestamp_seconds{instance="a",listener="kafka"}', values: "60x50"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineCertificateExpired",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineCertificateExpired",alertstate="firing",instance="a",listener="kafka",severity="critical"}', value: 1}]

  - name: StrandlineCertificateExpiresSoon
    interval: 15s
    input_series:
      - {series: 'strandline_certificate_expiry_timestamp_seconds{instance="a",listener="kafka"}', values: "90000x50"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineCertificateExpiresSoon",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineCertificateExpiresSoon",alertstate="firing",instance="a",listener="kafka",severity="warning"}', value: 1}]

  - name: StrandlineNoSpareVoter
    interval: 15s
    input_series:
      - {series: 'strandline_raft_spare_voters{instance="a"}', values: "0x50"}
      - {series: 'strandline_raft_voters{instance="a"}', values: "3x50"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineNoSpareVoter",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNoSpareVoter",alertstate="firing",severity="warning"}', value: 1}]

  - name: StrandlineNodeSlow
    interval: 15s
    input_series:
      - {series: 'strandline_node_slow{instance="a",cause="disk"}', values: "1x50"}
      - {series: 'strandline_node_slow{instance="a",cause="network"}', values: "0x50"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineNodeSlow",alertstate="firing"}
        eval_time: 2m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNodeSlow",alertstate="firing",cause="disk",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineProblem
    interval: 15s
    input_series:
      - {series: 'strandline_problems{instance="a"}', values: "2x50"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineProblem",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineProblem",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineOpenFiles
    interval: 15s
    input_series:
      - {series: 'process_open_fds{job="strandline",instance="a"}', values: "900x50"}
      - {series: 'process_max_fds{job="strandline",instance="a"}', values: "1024x50"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineOpenFiles",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineOpenFiles",alertstate="firing",instance="a",job="strandline",severity="warning"}', value: 1}]

  - name: StrandlineClockWrong
    interval: 15s
    input_series:
      - {series: 'strandline_clock_ahead_seconds{instance="a"}', values: "-75x50"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineClockWrong",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineClockWrong",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineOpenToStrangers
    interval: 15s
    input_series:
      - {series: 'strandline_open_to_strangers{instance="a"}', values: "1x260"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineOpenToStrangers",alertstate="firing"}
        eval_time: 64m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineOpenToStrangers",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineVersionsDiffer
    interval: 15s
    input_series:
      - {series: 'strandline_build_info{instance="a",version="1",commit="c"}', values: "1x260"}
      - {series: 'strandline_build_info{instance="b",version="1",commit="d"}', values: "1x260"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineVersionsDiffer",alertstate="firing"}
        eval_time: 64m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineVersionsDiffer",alertstate="firing",severity="info"}', value: 1}]

  - name: StrandlineLinkStopped
    interval: 15s
    input_series:
      - {series: 'strandline_link_partitions{instance="a",link="l",state="stopped"}', values: "1x20"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineLinkStopped",alertstate="firing"}
        eval_time: 2m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineLinkStopped",alertstate="firing",link="l",severity="critical"}', value: 1}]

  - name: StrandlineLinkBehind
    interval: 15s
    input_series:
      - {series: 'strandline_link_lag_seconds{instance="a",link="l"}', values: "0+15x60"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineLinkBehind",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineLinkBehind",alertstate="firing",link="l",severity="warning"}', value: 1}]

  - name: StrandlineLinkBehind with an unknown lag
    interval: 15s
    input_series:
      - {series: 'strandline_link_unmeasured_partitions{instance="a",link="l"}', values: "2x60"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineLinkBehind",alertstate="firing"}
        eval_time: 7m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineLinkBehind",alertstate="firing",link="l",severity="warning"}', value: 1}]

  - name: StrandlineLinkProblem
    interval: 15s
    input_series:
      - {series: 'strandline_link_problems{instance="a",link="l"}', values: "1x80"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineLinkProblem",alertstate="firing"}
        eval_time: 17m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineLinkProblem",alertstate="firing",link="l",severity="warning"}', value: 1}]

  - name: StrandlineLinkCutRecords
    interval: 15s
    input_series:
      - {series: 'strandline_link_cut_records_total{instance="a",link="l"}', values: "0x10 7x10"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineLinkCutRecords",alertstate="firing"}
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineLinkCutRecords",alertstate="firing",link="l",severity="warning"}', value: 1}]

  - name: StrandlineLinkMissedRecords
    interval: 15s
    input_series:
      - {series: 'strandline_link_missed_records_total{instance="a",link="l"}', values: "0x10 7x10"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineLinkMissedRecords",alertstate="firing"}
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineLinkMissedRecords",alertstate="firing",link="l",severity="warning"}', value: 1}]

  - name: StrandlineLinkStrayWrites
    interval: 15s
    input_series:
      - {series: 'strandline_link_stray_writes_total{instance="a",link="l"}', values: "0x10 7x10"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineLinkStrayWrites",alertstate="firing"}
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineLinkStrayWrites",alertstate="firing",link="l",severity="critical"}', value: 1}]

  - name: StrandlineQueueLettersWait
    interval: 15s
    input_series:
      - {series: 'strandline_queue_letters_failing_partitions{group="g",topic="t"}', values: "1x20"}
      - {series: 'strandline_queue_letters_failing_partitions{group="failover",topic="t"}', values: "0x10 1x4 0x6"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineQueueLettersWait",alertstate="firing"}
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineQueueLettersWait",alertstate="firing",group="g",severity="warning"}', value: 1}]

  - name: StrandlineQueueBlocked
    interval: 15s
    input_series:
      - {series: 'strandline_queue_blocked_partitions{group="g",topic="t"}', values: "1x30"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineQueueBlocked",alertstate="firing"}
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineQueueBlocked",alertstate="firing",group="g",severity="warning"}', value: 1}]

  - name: StrandlineQueueStalled
    interval: 15s
    input_series:
      - {series: 'strandline_queue_records{group="g",topic="t",state="available"}', values: "9x80"}
      - {series: 'strandline_queue_events_total{group="g",topic="t",event="delivered"}', values: "5x80"}
      - {series: 'strandline_queue_records{group="busy",topic="t",state="available"}', values: "9x80"}
      - {series: 'strandline_queue_events_total{group="busy",topic="t",event="delivered"}', values: "0+1x80"}
      - {series: 'strandline_queue_records{group="g.redrive",topic="dlq.g",state="available"}', values: "9x80"}
      - {series: 'strandline_queue_events_total{group="g.redrive",topic="dlq.g",event="delivered"}', values: "5x80"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineQueueStalled",alertstate="firing"}
        eval_time: 17m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineQueueStalled",alertstate="firing",group="g",severity="warning"}', value: 1}]

  - name: StrandlineQueueDeadRecords
    interval: 15s
    input_series:
      - {series: 'strandline_queue_events_total{group="g",topic="t",event="dead"}', values: "0x10 7x10"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineQueueDeadRecords",alertstate="firing"}
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineQueueDeadRecords",alertstate="firing",group="g",severity="warning"}', value: 1}]

  - name: StrandlineQueueRecordsRemoved
    interval: 15s
    input_series:
      - {series: 'strandline_queue_events_total{group="g",topic="t",event="removed"}', values: "0x10 7x10"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineQueueRecordsRemoved",alertstate="firing"}
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineQueueRecordsRemoved",alertstate="firing",group="g",severity="warning"}', value: 1}]

  - name: StrandlineUploadsFail
    interval: 15s
    input_series:
      - {series: 'strandline_tier_backlog_bytes{instance="a"}', values: "9x80"}
      - {series: 'strandline_tier_backlog_bytes{instance="b"}', values: "9x80"}
      - {series: 'strandline_tier_failing_partitions{instance="a"}', values: "1x80"}
      - {series: 'strandline_tier_failing_partitions{instance="b"}', values: "0x80"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineUploadsFail",alertstate="firing"}
        eval_time: 11m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineUploadsFail",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineUploadsBehind
    interval: 15s
    input_series:
      - {series: 'strandline_tier_backlog_age_seconds{instance="a"}', values: "11000x80"}
      - {series: 'strandline_tier_backlog_age_seconds{instance="b"}', values: "3600x80"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineUploadsBehind",alertstate="firing"}
        eval_time: 16m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineUploadsBehind",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineRecordsDamaged
    interval: 15s
    input_series:
      - {series: 'strandline_damaged_ranges{instance="a"}', values: "1x80"}
      - {series: 'strandline_lost_ranges{instance="a"}', values: "0x80"}
      - {series: 'strandline_damaged_ranges{instance="b"}', values: "1x80"}
      - {series: 'strandline_lost_ranges{instance="b"}', values: "1x80"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineRecordsDamaged",alertstate="firing"}
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineRecordsDamaged",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineRecordsLost
    interval: 15s
    input_series:
      - {series: 'strandline_damaged_ranges{instance="a"}', values: "1x80"}
      - {series: 'strandline_lost_ranges{instance="a"}', values: "0x80"}
      - {series: 'strandline_damaged_ranges{instance="b"}', values: "1x80"}
      - {series: 'strandline_lost_ranges{instance="b"}', values: "1x80"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineRecordsLost",alertstate="firing"}
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineRecordsLost",alertstate="firing",instance="b",severity="critical"}', value: 1}]

  - name: StrandlineRemoteReadsFail
    interval: 15s
    input_series:
      - {series: 'strandline_tier_failed_loads_total{instance="a"}', values: "0+1x80"}
      - {series: 'strandline_tier_failed_loads_total{instance="b"}', values: "3x80"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineRemoteReadsFail",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineRemoteReadsFail",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: StrandlineRemoteRecordsMissing
    interval: 15s
    input_series:
      - {series: 'strandline_tier_damaged_partitions{instance="a"}', values: "1x80"}
      - {series: 'strandline_tier_damaged_partitions{instance="b"}', values: "0x80"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineRemoteRecordsMissing",alertstate="firing"}
        eval_time: 6m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineRemoteRecordsMissing",alertstate="firing",instance="a",severity="critical"}', value: 1}]

  - name: a healthy cluster does not hide the lost majority of another
    interval: 15s
    input_series:
      - {series: 'strandline_raft_has_leader{instance="a",strandline_cluster="production"}', values: "0x240"}
      - {series: 'strandline_raft_has_leader{instance="b",strandline_cluster="staging"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineNoMetadataLeader",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNoMetadataLeader",alertstate="firing",severity="critical",strandline_cluster="production"}', value: 1}]

  - name: a healthy cluster does not lend its spare voter to another
    interval: 15s
    input_series:
      - {series: 'strandline_raft_spare_voters{instance="a",strandline_cluster="production"}', values: "0x240"}
      - {series: 'strandline_raft_voters{instance="a",strandline_cluster="production"}', values: "3x240"}
      - {series: 'strandline_raft_spare_voters{instance="b",strandline_cluster="staging"}', values: "1x240"}
      - {series: 'strandline_raft_voters{instance="b",strandline_cluster="staging"}', values: "3x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineNoSpareVoter",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNoSpareVoter",alertstate="firing",severity="warning",strandline_cluster="production"}', value: 1}]

  - name: two clusters may run different versions
    interval: 15s
    input_series:
      - {series: 'strandline_build_info{instance="a",strandline_cluster="production",version="1",commit="c"}', values: "1x300"}
      - {series: 'strandline_build_info{instance="b",strandline_cluster="staging",version="2",commit="d"}', values: "1x300"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineVersionsDiffer",alertstate="firing"}
        eval_time: 70m
        exp_samples: []

  - name: StrandlineClusterDown
    interval: 15s
    input_series:
      - {series: 'up{instance="a",strandline_cluster="production",job="strandline"}', values: "0x240"}
      - {series: 'up{instance="b",strandline_cluster="staging",job="strandline"}', values: "1x240"}
      - {series: 'strandline_raft_has_leader{instance="b",strandline_cluster="staging"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineClusterDown",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineClusterDown",alertstate="firing",severity="critical",strandline_cluster="production"}', value: 1}]

  - name: StrandlinePartitionsNotServed
    interval: 15s
    input_series:
      - {series: 'strandline_unserved_partitions{instance="a",strandline_cluster="production"}', values: "2x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlinePartitionsNotServed",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlinePartitionsNotServed",alertstate="firing",severity="critical",strandline_cluster="production"}', value: 1}]

  - name: StrandlineNodeCutOff
    interval: 15s
    input_series:
      - {series: 'strandline_node_cut_off{instance="a",strandline_cluster="production"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineNodeCutOff",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNodeCutOff",alertstate="firing",instance="a",severity="warning",strandline_cluster="production"}', value: 1}]

  - name: StrandlineKafkaListenerMissing
    interval: 15s
    input_series:
      - {series: 'strandline_kafka_listener_missing{instance="a",strandline_cluster="production"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineKafkaListenerMissing",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineKafkaListenerMissing",alertstate="firing",instance="a",severity="warning",strandline_cluster="production"}', value: 1}]

  - name: StrandlineRedundancyNotRestored
    interval: 15s
    input_series:
      - {series: 'strandline_at_min_isr_partitions{instance="a",strandline_cluster="production"}', values: "3x240"}
      - {series: 'strandline_raft_spare_voters{instance="b",strandline_cluster="staging"}', values: "0x240"}
      - {series: 'strandline_raft_voters{instance="b",strandline_cluster="staging"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineRedundancyNotRestored",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineRedundancyNotRestored",alertstate="firing",severity="critical",strandline_cluster="production"}', value: 1}]

  - name: StrandlineRackNeeded, but not with two racks
    interval: 15s
    input_series:
      - {series: 'strandline_raft_rack_dependent{instance="a",strandline_cluster="production"}', values: "1x300"}
      - {series: 'strandline_racks{instance="a",strandline_cluster="production"}', values: "3x300"}
      - {series: 'strandline_raft_rack_dependent{instance="b",strandline_cluster="staging"}', values: "1x300"}
      - {series: 'strandline_racks{instance="b",strandline_cluster="staging"}', values: "2x300"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineRackNeeded",alertstate="firing"}
        eval_time: 70m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineRackNeeded",alertstate="firing",severity="warning",strandline_cluster="production"}', value: 1}]

  - name: a restart and a repaired bit wake nobody
    interval: 15s
    input_series:
      - {series: 'up{job="strandline",instance="a"}', values: "1x240"}
      - {series: 'up{job="strandline",instance="b"}', values: "1x20 0x40 1x180"}
      - {series: 'strandline_raft_has_leader{instance="a"}', values: "1x240"}
      - {series: 'strandline_raft_voters{instance="a"}', values: "3x240"}
      - {series: 'strandline_raft_spare_voters{instance="a"}', values: "1x20 0x40 1x180"}
      - {series: 'strandline_at_min_isr_partitions{instance="a"}', values: "0x20 6x40 0x180"}
      - {series: 'strandline_damage_found_total{instance="a"}', values: "0x20 1x220"}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{severity="critical",alertstate="firing"}[1h])', eval_time: 59m, exp_samples: []}

  - name: StrandlineNodeOverloaded
    interval: 15s
    input_series:
      - {series: 'strandline_node_overloaded{instance="a"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlineNodeOverloaded",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNodeOverloaded",alertstate="firing",instance="a",severity="warning"}', value: 1}]

  - name: the last voter still names itself as the leader
    interval: 15s
    input_series:
      - {series: 'strandline_raft_has_leader{instance="a"}', values: "1x240"}
      - {series: 'strandline_node_cut_off{instance="a"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{severity="critical",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNoMetadataLeader",alertstate="firing",severity="critical"}', value: 1}]

  - name: others have taken over from a node that is cut off
    interval: 15s
    input_series:
      - {series: 'strandline_unserved_partitions{instance="a"}', values: "2x240"}
      - {series: 'strandline_node_cut_off{instance="a"}', values: "1x240"}
      - {series: 'strandline_node_cut_off{instance="b"}', values: "0x240"}
      - {series: 'strandline_node_info{instance="a",node="1"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="a",node="1",state="up"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="b",node="1",state="away"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{severity="critical",alertstate="firing"}
        eval_time: 59m
        exp_samples: []

  - name: a node believes that it is cut off, and keeps its leadership
    interval: 15s
    input_series:
      - {series: 'strandline_unserved_partitions{instance="a"}', values: "2x240"}
      - {series: 'strandline_node_cut_off{instance="a"}', values: "1x240"}
      - {series: 'strandline_node_cut_off{instance="b"}', values: "0x240"}
      - {series: 'strandline_node_info{instance="a",node="1"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="a",node="1",state="up"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="b",node="1",state="up"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{severity="critical",alertstate="firing"}
        eval_time: 59m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlinePartitionsNotServed",alertstate="firing",severity="critical"}', value: 1}]

  - name: a dead node does not hide one that is cut off, whose own counts are stale
    interval: 15s
    input_series:
      - {series: 'strandline_unserved_partitions{instance="a"}', values: "2x240"}
      - {series: 'strandline_offline_partitions{instance="a"}', values: "4x240"}
      - {series: 'strandline_node_cut_off{instance="a"}', values: "1x240"}
      - {series: 'strandline_node_cut_off{instance="b"}', values: "0x240"}
      - {series: 'strandline_node_info{instance="a",node="1"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="b",node="1",state="up"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="b",node="3",state="away"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname=~"StrandlinePartitionsNotServed|StrandlineOfflinePartitions",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlinePartitionsNotServed",alertstate="firing",severity="critical"}', value: 1}]

  - name: a node that has been replaced fires no alert, although its target stays down
    interval: 15s
    input_series:
      - {series: 'up{instance="c",job="strandline"}', values: "1x4 0x236"}
      - {series: 'strandline_node_info{instance="c",job="strandline",node="3"}', values: "1x4 stale"}
      - {series: 'strandline_raft_has_leader{instance="b"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="b",node="3",state="away"}', values: "_x5 1x59 stale"}
      - {series: 'strandline_node_state{instance="b",node="3",state="replaced"}', values: "_x65 1x175"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineNodeDown",alertstate="firing",instance="c",job="strandline",severity="warning"}', value: 1}]
      - expr: ALERTS
        eval_time: 59m
        exp_samples: []

  - name: a replaced node does not make one that is cut off look as if it still led
    interval: 15s
    input_series:
      - {series: 'up{instance="c",job="strandline"}', values: "1x4 0x236"}
      - {series: 'strandline_node_info{instance="c",job="strandline",node="3"}', values: "1x4 stale"}
      - {series: 'strandline_node_state{instance="b",node="3",state="replaced"}', values: "1x240"}
      - {series: 'up{instance="b",job="strandline"}', values: "1x240"}
      - {series: 'strandline_unserved_partitions{instance="a"}', values: "2x240"}
      - {series: 'strandline_node_cut_off{instance="a"}', values: "1x240"}
      - {series: 'strandline_node_info{instance="a",node="1"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="b",node="1",state="away"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertname="StrandlinePartitionsNotServed"}
        eval_time: 59m
        exp_samples: []

  - name: a new node at the address of a replaced one is missed when it stops
    interval: 15s
    input_series:
      - {series: 'up{instance="c",job="strandline"}', values: "1x4 0x40 1x4 0x190"}
      - {series: 'strandline_node_info{instance="c",job="strandline",node="3"}', values: "1x4 stale"}
      - {series: 'strandline_node_info{instance="c",job="strandline",node="4"}', values: "_x46 1x4 stale"}
      - {series: 'strandline_node_state{instance="b",node="3",state="replaced"}', values: "1x240"}
    promql_expr_test:
      - expr: count(ALERTS{alertname="StrandlineNodeDown",alertstate="firing"})
        eval_time: 59m
        exp_samples: [{labels: '{}', value: 1}]

  - name: a shared address, and nodes that are awaited
    interval: 15s
    input_series:
      - {series: 'strandline_advertised_address_shared{instance="a"}', values: "1x240"}
      - {series: 'strandline_node_state{instance="a",node="3",state="awaited"}', values: "1x240"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - {labels: 'ALERTS{alertname="StrandlineAddressShared",alertstate="firing",instance="a",severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="StrandlineHalfOfNodesAway",alertstate="firing",severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="StrandlineTargetMissing",alertstate="firing",node="3",severity="warning"}', value: 1}

  - name: all targets vanish
    interval: 1m
    input_series:
      - {series: 'up{instance="a",job="strandline"}', values: "1x5 stale"}
      - {series: 'strandline_node_info{instance="a",job="strandline",node="1"}', values: "1x5 stale"}
      - {series: 'strandline_raft_has_leader{instance="a"}', values: "1x5 stale"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineClusterDown",alertstate="firing",severity="critical"}', value: 1}]

  - name: the target of a node vanishes, and the cluster replaces the node
    interval: 1m
    input_series:
      - {series: 'up{instance="a",job="strandline"}', values: "1x30"}
      - {series: 'strandline_node_info{instance="a",job="strandline",node="1"}', values: "1x30"}
      - {series: 'strandline_raft_has_leader{instance="a"}', values: "1x30"}
      - {series: 'up{instance="b",job="strandline"}', values: "1x5 stale"}
      - {series: 'strandline_node_info{instance="b",job="strandline",node="2"}', values: "1x5 stale"}
      - {series: 'strandline_raft_has_leader{instance="b"}', values: "1x5 stale"}
      - {series: 'strandline_node_state{instance="a",node="2",state="up"}', values: "1x5 stale"}
      - {series: 'strandline_node_state{instance="a",node="2",state="away"}', values: "_x6 1x13 stale"}
      - {series: 'strandline_node_state{instance="a",node="2",state="replaced"}', values: "_x20 1x10"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineTargetMissing",alertstate="firing",node="2",severity="warning"}', value: 1}]
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25m
        exp_samples: []

  - name: a node moves to another address, and another is removed
    interval: 1m
    input_series:
      - {series: 'up{instance="a",job="strandline"}', values: "1x20"}
      - {series: 'strandline_node_info{instance="a",job="strandline",node="1"}', values: "1x20"}
      - {series: 'strandline_raft_has_leader{instance="a"}', values: "1x20"}
      - {series: 'up{instance="b",job="strandline"}', values: "1x5 stale"}
      - {series: 'strandline_node_info{instance="b",job="strandline",node="2"}', values: "1x5 stale"}
      - {series: 'strandline_raft_has_leader{instance="b"}', values: "1x5 stale"}
      - {series: 'up{instance="c",job="strandline"}', values: "_x6 1x14"}
      - {series: 'strandline_node_info{instance="c",job="strandline",node="2"}', values: "_x6 1x14"}
      - {series: 'strandline_raft_has_leader{instance="c"}', values: "_x6 1x14"}
      - {series: 'up{instance="d",job="strandline"}', values: "1x5 stale"}
      - {series: 'strandline_node_info{instance="d",job="strandline",node="3"}', values: "1x5 stale"}
      - {series: 'strandline_raft_has_leader{instance="d"}', values: "1x5 stale"}
      - {series: 'strandline_node_state{instance="a",node="2",state="up"}', values: "1x20"}
      - {series: 'strandline_node_state{instance="a",node="3",state="up"}', values: "1x5 stale"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples: []

  - name: a stopped group has a level lag, and rarely loses a segment
    interval: 1m
    input_series:
      - {series: 'strandline_group_lag_records{group="g",topic="t",instance="a"}', values: "5000x90"}
      - {series: 'strandline_group_missed_records{group="g",topic="t",instance="a"}', values: "0x5 1000x85"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 90m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineGroupMissedRecords",alertstate="firing",group="g",severity="warning",topic="t"}', value: 1}]

  - name: a group misses records, and commits soon afterwards
    interval: 1m
    input_series:
      - {series: 'strandline_group_lag_records{group="g",topic="t",instance="a"}', values: "5000x6 3x70"}
      - {series: 'strandline_group_missed_records{group="g",topic="t",instance="a"}', values: "0x5 1000 0x70"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineGroupMissedRecords",alertstate="firing",group="g",severity="warning",topic="t"}', value: 1}]
      - expr: ALERTS{alertstate="firing"}
        eval_time: 70m
        exp_samples: []

  - name: an unused group of an unused topic has nothing more to lose
    interval: 1m
    input_series:
      - {series: 'strandline_group_lag_records{group="g",topic="t",instance="a"}', values: "0x10"}
      - {series: 'strandline_group_missed_records{group="g",topic="t",instance="a"}', values: "1x10"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: []

  - name: one record waits for a group with members, and one for a group without
    interval: 1m
    input_series:
      - {series: 'strandline_group_lag_seconds{group="g",topic="t",instance="a"}', values: "0+60x20"}
      - {series: 'strandline_group_members{group="g",instance="b"}', values: "2x20"}
      - {series: 'strandline_group_lag_seconds{group="nightly",topic="t",instance="a"}', values: "0+60x20"}
      - {series: 'strandline_group_members{group="nightly",instance="b"}', values: "0x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineGroupStuck",alertstate="firing",group="g",severity="warning"}', value: 1}]

  - name: StrandlineConnectionsRefused
    interval: 1m
    input_series:
      - {series: 'strandline_connections_unserved_total{instance="a",listener="kafka",reason="refused"}', values: "0+5x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="StrandlineConnectionsRefused",alertstate="firing",instance="a",listener="kafka",reason="refused",severity="warning"}', value: 1}]
