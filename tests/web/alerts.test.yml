# `promtool test rules`: each alert fires on what it is about, and not on what is usual.
rule_files: [../../deploy/alerts.rules.yml]
evaluation_interval: 1m
tests:
  - name: a cluster that is well
    interval: 1m
    input_series:
      - {series: 'up{job="crdtsync", instance="a"}', values: "1x120"}
      - {series: 'crdtsync_node_ready{instance="a"}', values: "1x120"}
      - {series: 'crdtsync_node_state{instance="a", state="superseded"}', values: "0x120"}
      - {series: 'crdtsync_peer_up{instance="a", peer="b"}', values: "1x120"}
      - {series: 'crdtsync_peer_lag_seconds{instance="a", peer="b"}', values: "0 0 1.2 0 0x116"}
      - {series: 'crdtsync_peer_clock_skew_seconds{instance="a", peer="b"}', values: "0.01 -0.02 0.01x118"}
      - {series: 'crdtsync_journal_sync_seconds_bucket{instance="a", le="0.005"}', values: "0+100x120"}
      - {series: 'crdtsync_journal_sync_seconds_bucket{instance="a", le="0.5"}', values: "0+100x120"}
      - {series: 'crdtsync_journal_sync_seconds_bucket{instance="a", le="+Inf"}', values: "0+100x120"}
      - {series: 'crdtsync_storage_disk_free_bytes{instance="a"}', values: "50000000000-1000000x120"}
      - {series: 'crdtsync_checkpoint_failed{instance="a"}', values: "0 1 0x118"}
      - {series: 'crdtsync_journal_failed{instance="a"}', values: "0x120"}
      - {series: 'crdtsync_bucket_damaged_rows{instance="a", bucket="default"}', values: "0 3 0x118"}
      - {series: 'crdtsync_bucket_actors{instance="a", bucket="default"}', values: "100+1x120"}
      - {series: 'crdtsync_bucket_actors_left{instance="a", bucket="default"}', values: "61340-1x120"}
      - {series: 'crdtsync_rescue_files{instance="a"}', values: "0x120"}
      - {series: 'crdtsync_refusals_total{instance="a", error="invalid_value"}', values: "0+6x120"}
      - {series: 'crdtsync_refusals_total{instance="a", error="internal_error"}', values: "0x120"}
      - {series: 'crdtsync_events_total{instance="a", name="write_stalls"}', values: "0x120"}
      - {series: 'crdtsync_events_total{instance="a", name="peer_faults"}', values: "0x120"}
      - {series: 'crdtsync_engine_snapshot_age_seconds{instance="a"}', values: "0x120"}
      - {series: 'crdtsync_tls_not_after_timestamp_seconds{instance="a", certificate="node"}', values: "7776000x120"}
      - {series: 'crdtsync_tls_reload_failed{instance="a"}', values: "0x120"}
    alert_rule_test:
      - {eval_time: 2h, alertname: CrdtsyncNodeGone}
      - {eval_time: 2h, alertname: CrdtsyncNodeNotReady}
      - {eval_time: 2h, alertname: CrdtsyncNodeSuperseded}
      - {eval_time: 2h, alertname: CrdtsyncPeerUnreachable}
      - {eval_time: 2h, alertname: CrdtsyncPeerLags}
      - {eval_time: 2h, alertname: CrdtsyncCollectionBlocked}
      - {eval_time: 2h, alertname: CrdtsyncSyncSlow}
      - {eval_time: 2h, alertname: CrdtsyncCheckpointsSlow}
      - {eval_time: 3m, alertname: CrdtsyncCheckpointFails}
      - {eval_time: 2h, alertname: CrdtsyncJournalFailed}
      - {eval_time: 2h, alertname: CrdtsyncWritesStall}
      - {eval_time: 2h, alertname: CrdtsyncDiskLow}
      - {eval_time: 2h, alertname: CrdtsyncDiskFillsUp}
      - {eval_time: 11m, alertname: CrdtsyncRowsDamaged}
      - {eval_time: 2h, alertname: CrdtsyncActorsRunOut}
      - {eval_time: 2h, alertname: CrdtsyncRescueWaits}
      - {eval_time: 2h, alertname: CrdtsyncRefusals}
      - {eval_time: 2h, alertname: CrdtsyncPeerFaults}
      - {eval_time: 2h, alertname: CrdtsyncBug}
      - {eval_time: 2h, alertname: CrdtsyncClockSkew}
      - {eval_time: 2h, alertname: CrdtsyncReplicationBusy}
      - {eval_time: 2h, alertname: CrdtsyncCertificateEnds}
      - {eval_time: 2h, alertname: CrdtsyncCertificateEndsSoon}
      - {eval_time: 2h, alertname: CrdtsyncTlsReloadFails}
      - {eval_time: 2h, alertname: CrdtsyncConsumerStalled}

  - name: nodes that are gone, or wait
    interval: 1m
    input_series:
      - {series: 'up{job="crdtsync", instance="a"}', values: "1 0x20"}
      - {series: 'up{job="other", instance="z"}', values: "0x20"}
      - {series: 'crdtsync_node_ready{instance="b"}', values: "0x20"}
      - {series: 'crdtsync_node_state{instance="b", state="superseded"}', values: "1x20"}
      - {series: 'crdtsync_peer_up{instance="b", peer="a"}', values: "0x20"}
      - {series: 'crdtsync_peer_lag_seconds{instance="b", peer="a"}', values: "0+60x20"}
      - {series: 'crdtsync_peer_up{instance="b", peer="c"}', values: "1x20"}
      - {series: 'crdtsync_peer_lag_seconds{instance="b", peer="c"}', values: "0+60x20"}
      - {series: 'crdtsync_collection_waits_for_seconds{instance="b", member="a"}', values: "3601+60x20"}
      - {series: 'crdtsync_peer_clock_skew_seconds{instance="b", peer="c"}', values: "-2x20"}
      - {series: 'crdtsync_engine_snapshot_age_seconds{instance="b"}', values: "40x20"}
    alert_rule_test:
      - eval_time: 4m
        alertname: CrdtsyncNodeGone
        exp_alerts:
          - exp_labels: {severity: critical, job: crdtsync, instance: a}
            exp_annotations:
              summary: "a does not answer scrapes."
              action: "Look whether the process runs; its log tells why it ended.  Writers elsewhere go on."
      - eval_time: 6m
        alertname: CrdtsyncNodeNotReady
        exp_alerts: [{exp_labels: {severity: critical, instance: b}, exp_annotations: {summary: "b takes no writes.", action: "GET /readyz says why: it joins, leaves, starts over, is being closed, or its journal has failed."}}]
      - eval_time: 2m
        alertname: CrdtsyncNodeSuperseded
        exp_alerts: [{exp_labels: {severity: critical, instance: b, state: superseded}, exp_annotations: {summary: "b runs beside a later start of the same node; what is written to it reaches nobody.", action: "Find out which of the two directories is the right one and stop the other.  Writes of this one travel once it alone is started again."}}]
      - eval_time: 6m
        alertname: CrdtsyncPeerUnreachable
        exp_alerts: [{exp_labels: {severity: warning, instance: b, peer: a}, exp_annotations: {summary: "b does not reach a.", action: "Look at that node and at the network between.  One that is gone for good has to be evicted: until then nobody collects deleted rows."}}]
      - eval_time: 5m
        alertname: CrdtsyncPeerLags
        exp_alerts: [{exp_labels: {severity: warning, instance: b, peer: c}, exp_annotations: {summary: "c is linked to b and has lacked events for 5m 0s.", action: "Look at crdtsync_refusals_total, crdtsync_links_queued_bytes and the log on both: it refuses what it is sent, or is too slow for it."}}]
      - eval_time: 11m
        alertname: CrdtsyncCollectionBlocked
        exp_alerts: [{exp_labels: {severity: warning, instance: b, member: a}, exp_annotations: {summary: "Deleted rows on b have waited for a for 1h 11m 1s.", action: "Bring that member back.  If it is gone for good, evict it."}}]
      - eval_time: 11m
        alertname: CrdtsyncClockSkew
        exp_alerts: [{exp_labels: {severity: warning, instance: b, peer: c}, exp_annotations: {summary: "The clocks of b and c are 2s apart.", action: "Mend time synchronisation: of two writes to one register, the later one by these clocks stays."}}]
      - eval_time: 6m
        alertname: CrdtsyncReplicationBusy
        exp_alerts: [{exp_labels: {severity: warning, instance: b}, exp_annotations: {summary: "Replication on b has not answered for 40s.", action: "It takes in a large transfer, or the machine is overloaded; peers will suspect it."}}]

  - name: disks
    interval: 1m
    input_series:
      - {series: 'crdtsync_journal_sync_seconds_bucket{instance="a", le="0.1"}', values: "0+90x30"}
      - {series: 'crdtsync_journal_sync_seconds_bucket{instance="a", le="0.5"}', values: "0+100x30"}
      - {series: 'crdtsync_journal_sync_seconds_bucket{instance="a", le="+Inf"}', values: "0+100x30"}
      - {series: 'crdtsync_checkpoint_seconds_bucket{instance="a", le="5.0"}', values: "0x30"}
      - {series: 'crdtsync_checkpoint_seconds_bucket{instance="a", le="10.0"}', values: "0+10x30"}
      - {series: 'crdtsync_checkpoint_seconds_bucket{instance="a", le="+Inf"}', values: "0+10x30"}
      - {series: 'crdtsync_checkpoint_failed{instance="a"}', values: "1x30"}
      - {series: 'crdtsync_journal_failed{instance="a"}', values: "0 1x29"}
      - {series: 'crdtsync_events_total{instance="a", name="write_stalls"}', values: "0x10 5x20"}
      - {series: 'crdtsync_storage_disk_free_bytes{instance="a"}', values: "1000000000x30"}
      - {series: 'crdtsync_storage_disk_free_bytes{instance="b"}', values: "20000000000-100000000x30"}
      - {series: 'crdtsync_bucket_damaged_rows{instance="a", bucket="default"}', values: "2x30"}
      - {series: 'crdtsync_bucket_actors{instance="a", bucket="default"}', values: "50000x30"}
      - {series: 'crdtsync_bucket_actors_left{instance="a", bucket="default"}', values: "11440x30"}
      - {series: 'crdtsync_rescue_files{instance="a"}', values: "1x30"}
    alert_rule_test:
      - eval_time: 20m
        alertname: CrdtsyncSyncSlow
        exp_alerts: [{exp_labels: {severity: warning, instance: a}, exp_annotations: {summary: "One sync in a hundred on a takes over 460ms.", action: "The disk is slow or shared: writers with durability each wait for it, and a power cut costs what was not synced."}}]
      - eval_time: 25m
        alertname: CrdtsyncCheckpointsSlow
        exp_alerts: [{exp_labels: {severity: warning, instance: a}, exp_annotations: {summary: "Checkpoints on a take 9.5s.", action: "The disk does not keep up with the writes; before dirty_bytes_max is reached, writers stall."}}]
      - eval_time: 3m
        alertname: CrdtsyncCheckpointFails
        exp_alerts: [{exp_labels: {severity: critical, instance: a}, exp_annotations: {summary: "a cannot write its row table.", action: "Make room on the disk, or mend it.  Nothing is lost yet: the journal grows instead."}}]
      - eval_time: 1m
        alertname: CrdtsyncJournalFailed
        exp_alerts: [{exp_labels: {severity: critical, instance: a}, exp_annotations: {summary: "a takes no writes: its disk refused the journal.", action: "Check the disk, then start the node again."}}]
      - eval_time: 15m
        alertname: CrdtsyncWritesStall
        exp_alerts: [{exp_labels: {severity: warning, instance: a, name: write_stalls}, exp_annotations: {summary: "Writers on a wait for checkpoints.", action: "Writes come faster than the disk takes them: slow writers down, or raise dirty_bytes_max."}}]
      - eval_time: 6m
        alertname: CrdtsyncDiskLow
        exp_alerts: [{exp_labels: {severity: critical, instance: a}, exp_annotations: {summary: "The disk of a has 953.7MiB left.", action: "Make room.  A full disk stops writes; what was written stays readable."}}]
      - eval_time: 25m
        alertname: CrdtsyncDiskFillsUp
        exp_alerts: [{exp_labels: {severity: warning, instance: b}, exp_annotations: {summary: "The disk of b will be full within four hours, if this goes on.", action: "See what grows; make room, or move the directory to a larger disk."}}]
      - eval_time: 11m
        alertname: CrdtsyncRowsDamaged
        exp_alerts: [{exp_labels: {severity: critical, instance: a, bucket: default}, exp_annotations: {summary: "2 rows of bucket default on a fail their checksums, and no peer has mended them.", action: "Is a peer that holds them in reach?  Replace the disk."}}]
      - eval_time: 11m
        alertname: CrdtsyncActorsRunOut
        exp_alerts: [{exp_labels: {severity: warning, instance: a, bucket: default}, exp_annotations: {summary: "50000 starts of nodes have written to bucket default on a: three quarters of those that can.", action: "Find the node that starts again and again; then raise actors_per_part_max on every member."}}]
      - eval_time: 11m
        alertname: CrdtsyncRescueWaits
        exp_alerts: [{exp_labels: {severity: warning, instance: a}, exp_annotations: {summary: "a has started over, and what it held alone is in 1 rescue files.", action: "Look at them, then replay or drop them."}}]

  - name: refusals, faults, certificates
    interval: 1m
    input_series:
      - {series: 'crdtsync_refusals_total{instance="a", error="batch_too_large"}', values: "0+120x30"}
      - {series: 'crdtsync_refusals_total{instance="a", error="invariant_violated"}', values: "0x5 1x25"}
      - {series: 'crdtsync_events_total{instance="a", name="peer_faults"}', values: "0x5 2x25"}
      - {series: 'crdtsync_tls_not_after_timestamp_seconds{instance="a", certificate="node"}', values: "87000x30"}
      - {series: 'crdtsync_tls_not_after_timestamp_seconds{instance="a", certificate="authority"}', values: "864600x30"}
      - {series: 'crdtsync_tls_reload_failed{instance="a"}', values: "1x30"}
      - {series: 'crdtsync_consumer_lag_changes{instance="a", bucket="b", consumer="stuck"}', values: "7x30"}
      - {series: 'crdtsync_consumer_commit_age_seconds{instance="a", bucket="b", consumer="stuck"}', values: "900x30"}
      - {series: 'crdtsync_consumer_lag_changes{instance="a", bucket="b", consumer="idle"}', values: "0x30"}
      - {series: 'crdtsync_consumer_commit_age_seconds{instance="a", bucket="b", consumer="idle"}', values: "900x30"}
    alert_rule_test:
      - eval_time: 6m
        alertname: CrdtsyncConsumerStalled
        exp_alerts: [{exp_labels: {severity: warning, instance: a, bucket: b, consumer: stuck}, exp_annotations: {summary: "Consumer stuck of bucket b is 7 changes behind and does not commit.", action: "Restart its program before feed_retention is up, or remove it with crdtsync consumers delete."}}]
      - eval_time: 16m
        alertname: CrdtsyncRefusals
        exp_alerts: [{exp_labels: {severity: warning, instance: a, error: batch_too_large}, exp_annotations: {summary: "a refuses 2 times a second: batch_too_large.", action: "The log has what was refused and why."}}]
      - eval_time: 10m
        alertname: CrdtsyncBug
        exp_alerts: [{exp_labels: {severity: critical, instance: a, error: invariant_violated}, exp_annotations: {summary: "a has met a bug of its own.", action: "Please report it with the log."}}]
      - eval_time: 10m
        alertname: CrdtsyncPeerFaults
        exp_alerts: [{exp_labels: {severity: warning, instance: a, name: peer_faults}, exp_annotations: {summary: "A peer sends a what no correct node sends.", action: "The log names it.  It runs another version, has damaged memory, or is not a crdtsync node."}}]
      - eval_time: 10m
        alertname: CrdtsyncCertificateEnds
        exp_alerts:
          - {exp_labels: {severity: warning, instance: a, certificate: node}, exp_annotations: {summary: "The node certificate of a ends in 1d 0h 0m 0s.", action: "Put a new one in its place; it is taken up without a restart."}}
          - {exp_labels: {severity: warning, instance: a, certificate: authority}, exp_annotations: {summary: "The authority certificate of a ends in 10d 0h 0m 0s.", action: "Put a new one in its place; it is taken up without a restart."}}
      - eval_time: 10m
        alertname: CrdtsyncCertificateEndsSoon
        exp_alerts: [{exp_labels: {severity: critical, instance: a, certificate: node}, exp_annotations: {summary: "The node certificate of a ends in 1d 0h 0m 0s.", action: "Put a new one in its place now: afterwards no peer lets this node in."}}]
      - eval_time: 6m
        alertname: CrdtsyncTlsReloadFails
        exp_alerts: [{exp_labels: {severity: warning, instance: a}, exp_annotations: {summary: "a cannot use its changed TLS files, and goes on with those before.", action: "The log says what is wrong with them."}}]

  - name: a hub that is well
    interval: 1m
    input_series:
      - {series: 'crdtsync_hub_latency_seconds_bucket{flow="f", stage="total", tier="normal", le="1.0"}', values: "0+60x120"}
      - {series: 'crdtsync_hub_latency_seconds_bucket{flow="f", stage="total", tier="normal", le="2.0"}', values: "0+60x120"}
      - {series: 'crdtsync_hub_latency_seconds_bucket{flow="f", stage="total", tier="normal", le="+Inf"}', values: "0+60x120"}
      - {series: 'crdtsync_hub_events_total{flow="f", direction="in", outcome="applied"}', values: "0+900x120"}
      - {series: 'crdtsync_hub_events_total{flow="f", direction="in", outcome="quarantined"}', values: "0+1x120"}
      - {series: 'crdtsync_hub_conflicts_total{entity="product", kind="concurrent"}', values: "0+1x120"}
      - {series: 'crdtsync_hub_system_running{system="erp"}', values: "1x120"}
      - {series: 'crdtsync_hub_flow_failing{flow="f", direction="in"}', values: "0 1 0x118"}
      - {series: 'crdtsync_hub_freshness_seconds{flow="f", direction="in"}', values: "60x120"}
      - {series: 'crdtsync_hub_overdue_conflicts', values: "0x120"}
      - {series: 'crdtsync_hub_dead_letters{system="erp"}', values: "0x120"}
    alert_rule_test:
      - {eval_time: 90m, alertname: CrdtsyncHubLatencyHigh}
      - {eval_time: 90m, alertname: CrdtsyncHubSuccessLow}
      - {eval_time: 90m, alertname: CrdtsyncHubSystemNotRun}
      - {eval_time: 90m, alertname: CrdtsyncHubFlowFails}
      - {eval_time: 90m, alertname: CrdtsyncHubFlowStale}
      - {eval_time: 90m, alertname: CrdtsyncHubConflictRateHigh}
      - {eval_time: 90m, alertname: CrdtsyncHubConflictsOverdue}
      - {eval_time: 90m, alertname: CrdtsyncHubDeadLetters}

  - name: a hub in trouble
    interval: 1m
    input_series:
      - {series: 'crdtsync_hub_latency_seconds_bucket{flow="f", stage="total", tier="normal", le="1.0"}', values: "0x120"}
      - {series: 'crdtsync_hub_latency_seconds_bucket{flow="f", stage="total", tier="normal", le="2.0"}', values: "0+60x120"}
      - {series: 'crdtsync_hub_latency_seconds_bucket{flow="f", stage="total", tier="normal", le="+Inf"}', values: "0+60x120"}
      - {series: 'crdtsync_hub_events_total{flow="f", direction="in", outcome="applied"}', values: "0+900x120"}
      - {series: 'crdtsync_hub_events_total{flow="f", direction="in", outcome="quarantined"}', values: "0+100x120"}
      - {series: 'crdtsync_hub_conflicts_total{entity="product", kind="concurrent"}', values: "0+90x120"}
      - {series: 'crdtsync_hub_system_running{system="erp"}', values: "0x120"}
      - {series: 'crdtsync_hub_flow_failing{flow="f", direction="in"}', values: "1x120"}
      - {series: 'crdtsync_hub_freshness_seconds{flow="f", direction="in"}', values: "1200x120"}
      - {series: 'crdtsync_hub_overdue_conflicts', values: "2x120"}
      - {series: 'crdtsync_hub_dead_letters{system="erp"}', values: "3x120"}
    alert_rule_test:
      - eval_time: 90m
        alertname: CrdtsyncHubLatencyHigh
        exp_alerts: [{exp_labels: {severity: critical, flow: f}, exp_annotations: {summary: "Changes take 1.95s to reach the target of f (p95).", action: "Compare the stages detect, apply and deliver to find the slow one."}}]
      - eval_time: 90m
        alertname: CrdtsyncHubSuccessLow
        exp_alerts: [{exp_labels: {severity: critical, flow: f}, exp_annotations: {summary: "10% of the events of f become dead letters.", action: "Read the reasons with crdtsync hub dlq list, remove the cause, and replay them."}}]
      - eval_time: 90m
        alertname: CrdtsyncHubSystemNotRun
        exp_alerts: [{exp_labels: {severity: critical, system: erp}, exp_annotations: {summary: "No node runs the system erp.", action: "Start a hub on one of its nodes. More than half of them must be in reach."}}]
      - eval_time: 90m
        alertname: CrdtsyncHubFlowFails
        exp_alerts: [{exp_labels: {severity: critical, flow: f, direction: in}, exp_annotations: {summary: "f (in) keeps failing.", action: "crdtsync hub status shows the error. The hub keeps trying, and loses nothing meanwhile."}}]
      - eval_time: 90m
        alertname: CrdtsyncHubFlowStale
        exp_alerts: [{exp_labels: {severity: warning, flow: f, direction: in}, exp_annotations: {summary: "f (in) has made no progress for 20m 0s.", action: "See whether it is paused or failing. Raise this threshold for flows with a longer schedule."}}]
      - eval_time: 90m
        alertname: CrdtsyncHubConflictRateHigh
        exp_alerts: [{exp_labels: {severity: warning}, exp_annotations: {summary: "10% of the changes cause a conflict.", action: "crdtsync hub conflicts list --status all shows which systems edit the same fields."}}]
      - eval_time: 90m
        alertname: CrdtsyncHubConflictsOverdue
        exp_alerts: [{exp_labels: {severity: warning}, exp_annotations: {summary: "Conflicts past their deadline: 2.", action: "Settle them with crdtsync hub conflicts resolve."}}]
      - eval_time: 90m
        alertname: CrdtsyncHubDeadLetters
        exp_alerts: [{exp_labels: {severity: warning, system: erp}, exp_annotations: {summary: "Dead letters of erp: 3.", action: "Replay or drop them with crdtsync hub dlq."}}]
