# Alerts for Strandline. `finding` names the section of the manual's page operate/troubleshooting; `strandline cluster doctor` uses the same
# words. The metrics are documented in the manual's page reference/metrics. Tests: alerts_test.yml (`promtool test rules`), and
# ops/deploy/check, which stops a node of a real cluster and expects the matching alerts.
#
# Every target needs the label `strandline_cluster`, which every aggregation keeps, so that one cluster cannot hide the fault of
# another. They also keep `namespace`, by which the Prometheus Operator routes alerts.
#
# A target can vanish, as that of a pod without an address does. Its series `up` then ends instead of becoming 0. So the expected nodes
# come from the other nodes' metadata, and the expected clusters from the last day.
#
# An alert is critical only if clients fail or records are at risk, and the cluster will not mend that without a person. The failure of
# one node is a warning; its effects are critical if they last.
groups:
  - name: strandline
    rules:
      # The node id of each target. A target that is down keeps the id that it had last.
      - record: instance:strandline_node_info:last
        expr: >-
          strandline_node_info
          or (instance:strandline_node_info:last and on (namespace, strandline_cluster, instance) up{job="strandline"} == 0)

      # The targets whose node the cluster has replaced. They may stay down for good.
      - record: instance:strandline_node_info:replaced
        expr: instance:strandline_node_info:last and on (namespace, strandline_cluster, node) strandline_node_state{state="replaced"}

      - alert: StrandlineClusterDown
        expr: >-
          count by (namespace, strandline_cluster) (last_over_time(up{job="strandline"}[1d]))
          unless count by (namespace, strandline_cluster) (strandline_raft_has_leader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no node of the cluster responds"
          description: "Start the nodes. If they run, check the network, the certificates and the login with which Prometheus reaches them. If you have deleted the cluster, silence this alert; it ends a day after the last target."

      - alert: StrandlineNoMetadataLeader
        # A leader that has lost its majority may still name itself, but knows that it is cut off.
        expr: >-
          max by (namespace, strandline_cluster) (strandline_raft_has_leader) == 0
          or min by (namespace, strandline_cluster) (strandline_node_cut_off) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          finding: no-majority
          summary: "No majority: the cluster has no metadata leader"
          description: "Start nodes until a majority of the voters runs, or repair the network between them. Until then, replicated partitions refuse writes, no failed leader is replaced and nothing can be changed."

      - alert: StrandlineOfflinePartitions
        expr: max by (namespace, strandline_cluster) (strandline_offline_partitions unless strandline_node_cut_off == 1) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          finding: partitions-without-leader
          summary: "Partitions without leader: {{ $value }}"
          description: "They cannot be read or written, because no replica with all records runs. `strandline cluster doctor` names the nodes to start."

      - alert: StrandlinePartitionsNotServed
        # A node that is cut off does not learn that others have taken over. Its partitions count only if they have not fenced it.
        expr: >-
          sum by (namespace, strandline_cluster) (strandline_unserved_partitions
          unless on (namespace, strandline_cluster, instance) (strandline_node_info
          and on (namespace, strandline_cluster, instance) strandline_node_cut_off == 1
          and on (namespace, strandline_cluster, node) strandline_node_state{state=~"away|awaited|lost|replaced"})) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          finding: partitions-not-served
          summary: "Partitions not served: {{ $value }}"
          description: "Their leader is cut off, has a stalled disk or cannot read their logs, and no other replica has taken over. `strandline cluster doctor` names the node."

      - alert: StrandlineUnderMinIsr
        expr: sum by (namespace, strandline_cluster) (strandline_under_min_isr_partitions) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          finding: partitions-refuse-writes
          summary: "Partitions refuse writes: {{ $value }}"
          description: "Fewer replicas are in sync than min.insync.replicas demands. Bring the missing nodes back."

      - alert: StrandlineDiskStalled
        expr: strandline_disk_health{health="stalled"} == 1
        labels: {severity: warning}
        annotations:
          finding: disk-stalled
          summary: "Disk stalled on {{ $labels.instance }}"
          description: "An operation has not returned, and the node gives up its leadership. Check the disk and the kernel's log (`dmesg`)."

      - alert: StrandlineDiskFull
        expr: strandline_storage_free_bytes <= strandline_storage_reserved_bytes unless strandline_replicas == 0
        labels: {severity: critical}
        annotations:
          finding: disk-full
          summary: "Disk full on {{ $labels.instance }}"
          description: "The node refuses new records, because less than disk.reserved.bytes is free. Shorten the retention of large topics, enlarge the disk, or move replicas away (`strandline cluster drain`)."

      - alert: StrandlineCertificateExpired
        expr: strandline_certificate_expiry_timestamp_seconds < time()
        labels: {severity: critical}
        annotations:
          finding: certificate-expired
          summary: "Certificate expired: {{ $labels.listener }} of {{ $labels.instance }}"
          description: "Clients and other nodes refuse the connection. Issue a new certificate and replace the file."

      - alert: StrandlineAddressShared
        expr: strandline_advertised_address_shared == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          finding: advertised-address-wrong
          summary: "Advertised address wrong: {{ $labels.instance }} advertises the same address as another node"
          description: "Clients reach only one of these nodes. `strandline cluster doctor` names the listener and the key to correct."

      - alert: StrandlineNodeDown
        expr: up{job="strandline"} == 0 unless on (namespace, strandline_cluster, instance) instance:strandline_node_info:replaced
        for: 1m
        labels: {severity: warning}
        annotations:
          finding: node-down
          summary: "Node down: {{ $labels.instance }} does not respond"
          description: "Other nodes take over its partitions. Start it. If it stops again, the last line of its log says why. If its disk or machine is lost, run `strandline cluster replace-node`."

      - alert: StrandlineTargetMissing
        expr: >-
          count by (namespace, strandline_cluster, node) (strandline_node_state)
          unless on (namespace, strandline_cluster, node) (instance:strandline_node_info:last or strandline_node_state{state="replaced"})
        for: 1m
        labels: {severity: warning}
        annotations:
          finding: node-down
          summary: "Node down or not monitored: Prometheus has no target for node {{ $labels.node }}"
          description: "`strandline cluster status` says whether it runs. If not, start it, or find out why its pod is pending. If it runs, add it to the targets."

      - alert: StrandlineHalfOfNodesAway
        expr: count by (namespace, strandline_cluster) (strandline_node_state{state="awaited"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          finding: half-of-the-nodes-away
          summary: "Half of the nodes away: the cluster replaces none of them"
          description: "Start them, or repair their network or power. If they are lost, `strandline cluster doctor` names the command that gives them up."

      - alert: StrandlineNodeNotRegistered
        expr: strandline_node_registered == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          finding: node-not-in-service
          summary: "Node not in service: {{ $labels.instance }} runs, but has not joined its cluster"
          description: "It cannot reach a majority of the nodes, or the cluster refused it. Its log names the reason."

      - alert: StrandlineNodeCutOff
        expr: strandline_node_cut_off == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          finding: node-cut-off
          summary: "Node cut off: {{ $labels.instance }} reaches no majority of the voters"
          description: "It refuses writes. Check the network and the name resolution from this node to the peer addresses of the others."

      - alert: StrandlineRedundancyNotRestored
        expr: >-
          sum by (namespace, strandline_cluster) (strandline_at_min_isr_partitions) > 0
          or (max by (namespace, strandline_cluster) (strandline_raft_spare_voters) == 0
          and max by (namespace, strandline_cluster) (strandline_raft_voters) > 2)
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "the next failure of a node would stop writes, and the cluster has not mended that in 30 minutes"
          description: "`strandline cluster doctor` says which node to start, or whether the cluster needs another node or more space."

      - alert: StrandlineNoSpareVoter
        expr: >-
          max by (namespace, strandline_cluster) (strandline_raft_spare_voters) == 0
          and max by (namespace, strandline_cluster) (strandline_raft_voters) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          finding: no-spare-voter
          summary: "No spare voter: if another voter stops, no failed leader is replaced"
          description: "Start the missing node before you stop another one. Three voters tolerate the loss of one."

      - alert: StrandlineAtMinIsr
        expr: sum by (namespace, strandline_cluster) (strandline_at_min_isr_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          finding: partitions-at-minimum
          summary: "Partitions at minimum: {{ $value }} will refuse writes if another replica fails"
          description: "Bring the missing node back before you stop another one."

      - alert: StrandlineUnderReplicated
        expr: sum by (namespace, strandline_cluster) (strandline_under_replicated_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          finding: partitions-under-replicated
          summary: "Partitions under-replicated: {{ $value }}"
          description: "They have fewer replicas in sync than they should have. `strandline cluster doctor` says whether to start a node, to add one, or to wait."

      - alert: StrandlineRackNeeded
        expr: >-
          (sum by (namespace, strandline_cluster) (strandline_rack_dependent_partitions) > 0
          or max by (namespace, strandline_cluster) (strandline_raft_rack_dependent) == 1)
          and max by (namespace, strandline_cluster) (strandline_racks) > 2
        for: 1h
        labels: {severity: warning}
        annotations:
          finding: rack-is-a-single-point-of-failure
          summary: "Rack is a single point of failure: its loss would stop writes"
          description: "`strandline cluster doctor` names the rack, and the partitions or voters that depend on it."

      - alert: StrandlineDiskNearlyFull
        expr: >-
          strandline_storage_free_bytes < 3 * strandline_storage_reserved_bytes
          or predict_linear(strandline_storage_free_bytes[1h], 4 * 3600) < strandline_storage_reserved_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          finding: disk-nearly-full
          summary: "Disk nearly full on {{ $labels.instance }}: {{ $value | humanize1024 }}B"
          description: "That much is free now, or is predicted to be free in four hours. Make room before the node has to refuse records."

      - alert: StrandlineFlushSlow
        expr: histogram_quantile(0.99, sum by (namespace, strandline_cluster, instance, le) (rate(strandline_journal_flush_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          finding: disk-slow
          summary: "Disk slow on {{ $labels.instance }}: a sync takes {{ $value | humanizeDuration }}"
          description: "This is the 99th percentile of journal flushes, and every acknowledgement waits for one. Find what else uses the disk, and check its health."

      - alert: StrandlineNodeSlow
        expr: strandline_node_slow == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          finding: node-slow
          summary: "Node slow: {{ $labels.instance }}, because of its {{ $labels.cause }}"
          description: "Writes do not wait for this node, so they are acknowledged with one copy less. Check its machine, and stop no other node meanwhile."

      - alert: StrandlineNodeOverloaded
        expr: strandline_node_overloaded == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded"
          description: "Its clients are served late, and moving its leaders would only move the load. Limit the heaviest clients with quotas, or add nodes."

      - alert: StrandlineProblem
        expr: strandline_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          finding: node-reports-a-problem
          summary: "Node reports a problem: {{ $labels.instance }}"
          description: "`strandline cluster doctor` shows it with what to do; the log of the node has it as well."

      - alert: StrandlineOpenFiles
        expr: process_open_fds{job="strandline"} > 0.8 * process_max_fds{job="strandline"}
        for: 5m
        labels: {severity: warning}
        annotations:
          finding: too-many-open-files
          summary: "Too many open files: {{ $labels.instance }} has {{ $value }}"
          description: "At the limit it refuses connections and cannot write new segments. Raise LimitNOFILE in the systemd unit, or `ulimit -n`, and restart the node."

      - alert: StrandlineClockWrong
        expr: abs(strandline_clock_ahead_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          finding: clock-wrong
          summary: "Clock wrong on {{ $labels.instance }}: off by {{ $value }} s"
          description: "Its records get wrong timestamps, and beyond 60 s it deletes no records by age. Start the time synchronisation of that machine."

      - alert: StrandlineCertificateExpiresSoon
        expr: strandline_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          finding: certificate-expires-soon
          summary: "Certificate expires soon: {{ $labels.listener }} of {{ $labels.instance }}, in {{ $value | humanizeDuration }}"
          description: "Issue a new certificate and replace the file."

      - alert: StrandlineOpenToStrangers
        expr: strandline_open_to_strangers == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          finding: open-to-strangers
          summary: "Open to strangers: {{ $labels.instance }} requires no authentication of other machines"
          description: "Anyone who reaches its ports can read, change and delete everything. Require authentication and TLS, or let only known machines through the firewall."

      - alert: StrandlineConnectionsRefused
        expr: increase(strandline_connections_unserved_total{reason="refused"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          finding: clients-held-back
          summary: "Clients held back: {{ $labels.instance }} refuses connections to its listener {{ $labels.listener }}"
          description: "`strandline cluster doctor` names the limit and the host with the most connections."

      - alert: StrandlineKafkaListenerMissing
        expr: strandline_kafka_listener_missing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          finding: listener-missing
          summary: "Listener missing: {{ $labels.instance }} serves no Kafka clients, unlike other nodes"
          description: "Kafka clients cannot reach this node, so other nodes do its work where they can. Set listen.kafka, and restart it."

      - alert: StrandlineVersionsDiffer
        expr: count by (namespace, strandline_cluster) (count by (namespace, strandline_cluster, version, commit) (strandline_build_info)) > 1
        for: 1h
        labels: {severity: info}
        annotations:
          finding: versions-differ
          summary: "Versions differ: {{ $value }} are in use"
          description: "Normal during an upgrade. Otherwise install the newest one on all nodes, one node after another."

      - alert: StrandlineUnopenedPartitions
        expr: strandline_unopened_partitions > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot open {{ $value }} partition logs"
          description: "The node's log names the partitions and the error."

      - alert: StrandlineDamageFound
        expr: strandline_damaged_partitions > 0 or increase(strandline_damage_found_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged records"
          description: "The node fetches them from other replicas. Check the disk: it returned other data than was written."

      - alert: StrandlineRecordsDamaged
        expr: strandline_damaged_ranges - strandline_lost_ranges > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          finding: records-damaged
          summary: "Records damaged: {{ $labels.instance }} has not repaired {{ $value }} ranges of offsets"
          description: "`strandline cluster doctor` says what the repair waits for. A node that is down may have the only good copy."

      - alert: StrandlineRecordsLost
        expr: strandline_lost_ranges > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          finding: records-lost
          summary: "Records lost: {{ $value }} damaged ranges of offsets on {{ $labels.instance }} have no good copy"
          description: "Readers wait there. `strandline cluster doctor` names the offsets, and the command that accepts the loss."

      - alert: StrandlineGroupLagGrows
        expr: >-
          sum by (namespace, strandline_cluster, group) (strandline_group_lag_records) > 10000
          and sum by (namespace, strandline_cluster, group) (delta(strandline_group_lag_records[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "group {{ $labels.group }} is {{ $value }} records behind, and the lag grows"
          description: "Its consumers are too slow, too few or gone: `strandline group describe {{ $labels.group }}`."

      - alert: StrandlineGroupStuck
        # The oldest unread record ages nearly as fast as the clock runs, so it is still the same record.
        expr: >-
          max by (namespace, strandline_cluster, group) (strandline_group_lag_seconds)
          - max by (namespace, strandline_cluster, group) (strandline_group_lag_seconds offset 5m) > 270
          and sum by (namespace, strandline_cluster, group) (strandline_group_members) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          finding: group-makes-no-progress
          summary: "Group makes no progress: {{ $labels.group }} has members, but a record waits"
          description: "Read the log of the member that `strandline group describe {{ $labels.group }}` names."

      - alert: StrandlineGroupMissedRecords
        # The count returns to 0 with the group's next commit, so the alert looks back for an hour. It grows only when a segment is
        # deleted, which may be rare, so the alert lasts while the group has further records to lose.
        expr: >-
          max by (namespace, strandline_cluster, group, topic) (max_over_time(strandline_group_missed_records[1h])) > 0
          and max by (namespace, strandline_cluster, group, topic) (max_over_time(strandline_group_lag_records[1h])) > 0
        labels: {severity: warning}
        annotations:
          finding: group-missed-records
          summary: "Group missed records: {{ $labels.topic }} has deleted records that {{ $labels.group }} has not read"
          description: "Note the numbers of `strandline group describe {{ $labels.group }}` before its next commit. Then lengthen the retention, add consumers, or delete the group if it is unused."

      - alert: StrandlineQueueLettersWait
        expr: sum by (namespace, strandline_cluster, group) (strandline_queue_letters_failing_partitions) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          finding: dead-letters-wait
          summary: "Dead letters wait: group {{ $labels.group }} cannot write them"
          description: "The records stay unfinished until then. `strandline queue describe {{ $labels.group }}` shows the cause."

      - alert: StrandlineQueueBlocked
        expr: sum by (namespace, strandline_cluster, group) (strandline_queue_blocked_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          finding: queue-blocked
          summary: "Queue blocked: group {{ $labels.group }} has too many unfinished records in {{ $value }} partitions"
          description: "Its workers release every record, or all records wait for one key. `strandline queue describe {{ $labels.group }}` names the offset."

      - alert: StrandlineQueueStalled
        expr: >-
          sum by (namespace, strandline_cluster, group) (strandline_queue_records{state="available",topic!~"dlq[.].*"}) > 0
          and sum by (namespace, strandline_cluster, group) (increase(strandline_queue_events_total{event="delivered"}[5m])) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} records wait for group {{ $labels.group }}, and none is delivered"
          description: "Its workers are gone or stuck: `strandline queue describe {{ $labels.group }}`."

      - alert: StrandlineQueueDeadRecords
        expr: sum by (namespace, strandline_cluster, group) (increase(strandline_queue_events_total{event="dead"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          finding: dead-jobs
          summary: "Dead jobs: group {{ $labels.group }} has given up on records"
          description: "Its dead-letter topic, if it has one, has the reasons. `strandline queue redrive {{ $labels.group }}` sends the records again."

      - alert: StrandlineQueueRecordsRemoved
        expr: sum by (namespace, strandline_cluster, group) (increase(strandline_queue_events_total{event="removed"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "records were deleted before group {{ $labels.group }} had finished them"
          description: "Retention and compaction do not wait for groups. Raise the retention of the topic, or add workers."

      - alert: StrandlineTransactionOverdue
        expr: max by (namespace, strandline_cluster) (strandline_transactions_overdue_seconds) > 30
        for: 5m
        labels: {severity: critical}
        annotations:
          finding: transaction-overdue
          summary: "Transaction overdue: one is still open {{ $value | humanizeDuration }} after its timeout"
          description: "Readers of committed records wait behind it. A transaction can only end while the metadata has a majority: `strandline cluster doctor`, then `strandline txn list`."

      - alert: StrandlineTransactionSwept
        expr: increase(strandline_transactions_swept_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} ended a transaction whose marker was missing in a log"
          description: "Expected after an unclean election or `strandline cluster recover`; otherwise report it as a bug. The node's log names partition, producer and outcome."

      - alert: StrandlineGatewayRefuses
        expr: >-
          sum by (namespace, strandline_cluster, instance) (rate(strandline_http_refused_total[5m]))
          > 0.05 * sum by (namespace, strandline_cluster, instance) (rate(strandline_http_requests_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses more than 5% of HTTP requests with status 429"
          description: "strandline_http_refused_total shows which limit is reached. Raise it, or add gateways."

      - alert: StrandlineGatewayFails
        expr: >-
          sum by (namespace, strandline_cluster, instance) (rate(strandline_http_requests_total{status="5xx"}[5m]))
          > 0.01 * sum by (namespace, strandline_cluster, instance) (rate(strandline_http_requests_total[5m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} answers more than 1% of HTTP requests with a server error"
          description: "The `hint` field of each error response says what to do."

      - alert: StrandlineIngestStoreDown
        expr: strandline_ingest_store_up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the ingest store of {{ $labels.instance }} accepts no writes"
          description: "No events are lost: they stay in the log until the store works again. GET /get_status shows the error."

      - alert: StrandlineDeadLetters
        expr: increase(strandline_ingest_dead_letters_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} moved events to the dead letter queue"
          description: "`strandline dlq list` shows them with their errors; `strandline dlq redrive` processes them again."

      - alert: StrandlineArchiveFailing
        expr: strandline_ingest_archive_up == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a problem with the archive of events"
          description: "Events that are not archived are kept. GET /api/archive shows the reason."

      - alert: StrandlineWebhookDown
        expr: max by (namespace, strandline_cluster, webhook) (strandline_ingest_webhook_up) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the messages of webhook {{ $labels.webhook }} are not delivered"
          description: "No messages are lost: they wait in the log. GET /api/webhooks shows the reason."

      - alert: StrandlineWebhookDeadEnd
        expr: max by (namespace, strandline_cluster, webhook) (strandline_ingest_webhook_messages{state="dead"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "webhook {{ $labels.webhook }} has given up on {{ $value }} messages"
          description: "`strandline ingest webhooks messages NAME` shows them; `strandline ingest webhooks retry NAME --all` sends them again."

      - alert: StrandlineLinkStopped
        expr: sum by (namespace, strandline_cluster, link) (strandline_link_partitions{state="stopped"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "link {{ $labels.link }} has stopped copying {{ $value }} partitions"
          description: "`strandline migrate status` or `strandline mirror status` names the partitions and the reason."

      - alert: StrandlineLinkBehind
        expr: >-
          max by (namespace, strandline_cluster, link) (strandline_link_lag_seconds) > 300
          or sum by (namespace, strandline_cluster, link) (strandline_link_unmeasured_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the copy of link {{ $labels.link }} is more than 5 minutes behind, or its lag is unknown"
          description: "This is normal during the first pass. Otherwise the other cluster is unreachable, the link is paused, or its rate is too low: `status` says which."

      - alert: StrandlineLinkProblem
        expr: max by (namespace, strandline_cluster, link) (strandline_link_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "link {{ $labels.link }} has a problem"
          description: "Topics, settings, rules or offsets may not be copied. `strandline migrate status` or `strandline mirror status` shows it."

      - alert: StrandlineLinkCutRecords
        expr: sum by (namespace, strandline_cluster, link) (increase(strandline_link_cut_records_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "link {{ $labels.link }} has cut records that the other cluster does not have"
          description: "The other cluster has lost them, or this one has rejoined. `strandline migrate lost --records` prints them."

      - alert: StrandlineLinkMissedRecords
        expr: sum by (namespace, strandline_cluster, link) (increase(strandline_link_missed_records_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "records were deleted in the other cluster before link {{ $labels.link }} had copied them"
          description: "Neither cluster has them now. Raise the retention there, or the rate of the link."

      - alert: StrandlineLinkStrayWrites
        expr: sum by (namespace, strandline_cluster, link) (increase(strandline_link_stray_writes_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "a producer writes to the old cluster of link {{ $labels.link }} after the cutover"
          description: "Consumers here do not get these records. Point the producer here, then run `strandline migrate strays --add`."

      - alert: StrandlineUploadsFail
        expr: strandline_tier_backlog_bytes and strandline_tier_failing_partitions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot upload to the bucket; {{ $value | humanize1024 }}B wait"
          description: "The disks fill until uploads work again. `strandline cluster doctor` shows the cause."

      - alert: StrandlineUploadsBehind
        expr: strandline_tier_backlog_age_seconds > 3 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "uploads of {{ $labels.instance }} have been behind for {{ $value | humanizeDuration }}"
          description: "Look for an open transaction or a low upload rate. Keep this threshold above remote.log.upload.interval.ms."

      - alert: StrandlineRemoteReadsFail
        expr: increase(strandline_tier_failed_loads_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read records from the bucket"
          description: "Readers of old records wait and retry. The node's log names the object and the cause."

      - alert: StrandlineRemoteRecordsMissing
        expr: strandline_tier_damaged_partitions > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the bucket lacks records of {{ $value }} partitions that {{ $labels.instance }} leads"
          description: "`strandline cluster doctor` names them. Put the objects back, and remove lifecycle rules from the bucket."

      - alert: StrandlineKeysForgotten
        expr: increase(strandline_dedup_keys_forgotten_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} forgot idempotency keys before their window ended"
          description: "If a producer sends such a record again, it is stored twice. Raise dedup.max.keys, or shorten dedup.window.ms."

      - alert: StrandlineRestarts
        expr: changes(process_start_time_seconds{job="strandline"}[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times within 30 minutes"
          description: "A node exits after a disk error and gives the reason in its log."

      - alert: StrandlineSeriesOmitted
        expr: max by (namespace, strandline_cluster, kind) (strandline_metrics_omitted) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} {{ $labels.kind }}s have no separate series"
          description: "Totals still include them. To see each one, raise http.metrics.max.partitions."

# The doctor's findings without an alert, each with its reason. Run `strandline cluster doctor` on a schedule to learn of them.
# - rack-down: each of its nodes fires an alert
# - node-without-report: it concerns the doctor's own view; Prometheus scrapes the node directly
# - addresses-unreachable: it depends on the machine that asks
# - restore-unfinished: a restore may take days, and its command reports how it ends; queries of the store fail meanwhile
# - configuration-differs: the metrics do not contain settings
# - rack-missing: the metrics do not contain settings
# - keys-in-several-partitions: only reading the records shows it
# - keys-in-unexpected-partitions: only reading the records shows it
# - topics-without-spare-replica: it is a choice of settings; StrandlineUnderMinIsr fires when it stops writes
# - topics-with-one-replica: it is a choice of settings; StrandlineOfflinePartitions fires when it stops a partition
# - too-few-racks: it is a choice of the operator, and does not change by itself
# - replacement-suspended: it is a choice of the operator; StrandlineUnderReplicated fires when it leaves a copy missing
# - node-taken-out-of-service: it is a choice of the operator
# - upgrade-not-finished: the operator decides how long a rollback stays possible
# - node-replaced: the cluster has mended the loss, and StrandlineNodeDown has fired before
# - orphaned-files: they only take space, which StrandlineDiskNearlyFull watches
# - user-names-may-be-editable: the metrics do not contain settings
# - clients-slowed: quotas and short waits work as intended
# - group-without-members: that is normal for batch jobs; StrandlineGroupLagGrows and StrandlineGroupMissedRecords watch the effects
# - jobs-held-back: that is normal with ordering by key; StrandlineQueueBlocked fires when it stops a partition
# - queue-without-a-topic: such a queue has no jobs that could wait
