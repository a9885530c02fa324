# Alerts for crdtsync, to be loaded by Prometheus (rule_files).  docs/reference/metrics.md says what the metrics mean.
# Thresholds fit a cluster whose nodes are meant to be up and within seconds of each other; change them to yours.
groups:
  - name: crdtsync
    rules:
      - alert: CrdtsyncNodeGone
        expr: up{job="crdtsync"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes."
          action: "Look whether the process runs; its log tells why it ended.  Writers elsewhere go on."

      - alert: CrdtsyncNodeNotReady
        expr: crdtsync_node_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} takes no writes."
          action: "GET /readyz says why: it joins, leaves, starts over, is being closed, or its journal has failed."

      - alert: CrdtsyncNodeSuperseded
        expr: crdtsync_node_state{state="superseded"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} runs beside a later start of the same node; what is written to it reaches nobody."
          action: "Find out which of the two directories is the right one and stop the other.  Writes of this one travel once it alone is started again."

      - alert: CrdtsyncPeerUnreachable
        expr: crdtsync_peer_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not reach {{ $labels.peer }}."
          action: "Look at that node and at the network between.  One that is gone for good has to be evicted: until then nobody collects deleted rows."

      - alert: CrdtsyncPeerLags
        expr: crdtsync_peer_lag_seconds > 60 and on (instance, peer) crdtsync_peer_up == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is linked to {{ $labels.instance }} and has lacked events for {{ $value | humanizeDuration }}."
          action: "Look at crdtsync_refusals_total, crdtsync_links_queued_bytes and the log on both: it refuses what it is sent, or is too slow for it."

      - alert: CrdtsyncCollectionBlocked
        expr: crdtsync_collection_waits_for_seconds > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Deleted rows on {{ $labels.instance }} have waited for {{ $labels.member }} for {{ $value | humanizeDuration }}."
          action: "Bring that member back.  If it is gone for good, evict it."

      - alert: CrdtsyncSyncSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(crdtsync_journal_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One sync in a hundred on {{ $labels.instance }} takes over {{ $value | humanizeDuration }}."
          action: "The disk is slow or shared: writers with durability each wait for it, and a power cut costs what was not synced."

      - alert: CrdtsyncCheckpointsSlow
        expr: histogram_quantile(0.9, sum by (instance, le) (rate(crdtsync_checkpoint_seconds_bucket[10m]))) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Checkpoints on {{ $labels.instance }} take {{ $value | humanizeDuration }}."
          action: "The disk does not keep up with the writes; before dirty_bytes_max is reached, writers stall."

      - alert: CrdtsyncCheckpointFails
        expr: crdtsync_checkpoint_failed == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its row table."
          action: "Make room on the disk, or mend it.  Nothing is lost yet: the journal grows instead."

      - alert: CrdtsyncJournalFailed
        expr: crdtsync_journal_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} takes no writes: its disk refused the journal."
          action: "Check the disk, then start the node again."

      - alert: CrdtsyncWritesStall
        expr: increase(crdtsync_events_total{name="write_stalls"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Writers on {{ $labels.instance }} wait for checkpoints."
          action: "Writes come faster than the disk takes them: slow writers down, or raise dirty_bytes_max."

      - alert: CrdtsyncDiskLow
        expr: crdtsync_storage_disk_free_bytes < 1073741824
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left."
          action: "Make room.  A full disk stops writes; what was written stays readable."

      - alert: CrdtsyncDiskFillsUp
        expr: predict_linear(crdtsync_storage_disk_free_bytes[1h], 14400) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four hours, if this goes on."
          action: "See what grows; make room, or move the directory to a larger disk."

      - alert: CrdtsyncRowsDamaged
        expr: crdtsync_bucket_damaged_rows > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} rows of bucket {{ $labels.bucket }} on {{ $labels.instance }} fail their checksums, and no peer has mended them."
          action: "Is a peer that holds them in reach?  Replace the disk."

      - alert: CrdtsyncActorsRunOut
        expr: crdtsync_bucket_actors >= 3 * crdtsync_bucket_actors_left
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} starts of nodes have written to bucket {{ $labels.bucket }} on {{ $labels.instance }}: three quarters of those that can."
          action: "Find the node that starts again and again; then raise actors_per_part_max on every member."

      - alert: CrdtsyncRescueWaits
        expr: crdtsync_rescue_files > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has started over, and what it held alone is in {{ $value }} rescue files."
          action: "Look at them, then replay or drop them."

      - alert: CrdtsyncRefusals
        expr: sum by (instance, error) (rate(crdtsync_refusals_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} times a second: {{ $labels.error }}."
          action: "The log has what was refused and why."

      - alert: CrdtsyncPeerFaults
        expr: increase(crdtsync_events_total{name="peer_faults"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A peer sends {{ $labels.instance }} what no correct node sends."
          action: "The log names it.  It runs another version, has damaged memory, or is not a crdtsync node."

      - alert: CrdtsyncBug
        expr: increase(crdtsync_refusals_total{error=~"internal_error|invariant_violated"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has met a bug of its own."
          action: "Please report it with the log."

      - alert: CrdtsyncClockSkew
        expr: abs(crdtsync_peer_clock_skew_seconds) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and {{ $labels.peer }} are {{ $value | humanizeDuration }} apart."
          action: "Mend time synchronisation: of two writes to one register, the later one by these clocks stays."

      - alert: CrdtsyncReplicationBusy
        expr: crdtsync_engine_snapshot_age_seconds > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replication on {{ $labels.instance }} has not answered for {{ $value | humanizeDuration }}."
          action: "It takes in a large transfer, or the machine is overloaded; peers will suspect it."

      - alert: CrdtsyncConsumerStalled
        expr: crdtsync_consumer_lag_changes > 0 and crdtsync_consumer_commit_age_seconds > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Consumer {{ $labels.consumer }} of bucket {{ $labels.bucket }} is {{ $value }} changes behind and does not commit."
          action: "Restart its program before feed_retention is up, or remove it with crdtsync consumers delete."

      - alert: CrdtsyncCertificateEnds
        expr: crdtsync_tls_not_after_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."
          action: "Put a new one in its place; it is taken up without a restart."

      - alert: CrdtsyncCertificateEndsSoon
        expr: crdtsync_tls_not_after_timestamp_seconds - time() < 2 * 86400
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."
          action: "Put a new one in its place now: afterwards no peer lets this node in."

      - alert: CrdtsyncTlsReloadFails
        expr: crdtsync_tls_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed TLS files, and goes on with those before."
          action: "The log says what is wrong with them."

  - name: crdtsync-hub
    rules:
      - alert: CrdtsyncHubLatencyHigh
        expr: histogram_quantile(0.95, sum by (flow, le) (rate(crdtsync_hub_latency_seconds_bucket{stage="total", tier!="batch"}[5m]))) > 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Changes take {{ $value | humanizeDuration }} to reach the target of {{ $labels.flow }} (p95)."
          action: "Compare the stages detect, apply and deliver to find the slow one."

      - alert: CrdtsyncHubSuccessLow
        expr: sum by (flow) (rate(crdtsync_hub_events_total{outcome=~"quarantined|dead"}[10m])) / sum by (flow) (rate(crdtsync_hub_events_total{outcome!~"retried|failed"}[10m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the events of {{ $labels.flow }} become dead letters."
          action: "Read the reasons with crdtsync hub dlq list, remove the cause, and replay them."

      - alert: CrdtsyncHubSystemNotRun
        expr: max by (system) (crdtsync_hub_system_running) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No node runs the system {{ $labels.system }}."
          action: "Start a hub on one of its nodes. More than half of them must be in reach."

      - alert: CrdtsyncHubFlowFails
        expr: max by (flow, direction) (crdtsync_hub_flow_failing) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.flow }} ({{ $labels.direction }}) keeps failing."
          action: "crdtsync hub status shows the error. The hub keeps trying, and loses nothing meanwhile."

      - alert: CrdtsyncHubFlowStale
        expr: max by (flow, direction) (crdtsync_hub_freshness_seconds) > 900
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.flow }} ({{ $labels.direction }}) has made no progress for {{ $value | humanizeDuration }}."
          action: "See whether it is paused or failing. Raise this threshold for flows with a longer schedule."

      - alert: CrdtsyncHubConflictRateHigh
        expr: sum(rate(crdtsync_hub_conflicts_total[15m])) / sum(rate(crdtsync_hub_events_total{outcome="applied"}[15m])) > 0.05 and sum(increase(crdtsync_hub_conflicts_total[15m])) > 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the changes cause a conflict."
          action: "crdtsync hub conflicts list --status all shows which systems edit the same fields."

      - alert: CrdtsyncHubConflictsOverdue
        expr: max(crdtsync_hub_overdue_conflicts) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Conflicts past their deadline: {{ $value }}."
          action: "Settle them with crdtsync hub conflicts resolve."

      - alert: CrdtsyncHubDeadLetters
        expr: max by (system) (crdtsync_hub_dead_letters) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Dead letters of {{ $labels.system }}: {{ $value }}."
          action: "Replay or drop them with crdtsync hub dlq."

      - alert: CrdtsyncHubUnusualVolume
        expr: abs(ln((sum by (flow, direction) (increase(crdtsync_hub_events_total[1h])) + 100) / (sum by (flow, direction) (increase(crdtsync_hub_events_total[1h] offset 1d)) + 100))) > 1.1  # a factor of 3
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "The hourly volume of {{ $labels.flow }} ({{ $labels.direction }}) is more than three times, or less than a third of, that of a day ago."
          action: "crdtsync hub report shows the trend. A backfill or a promotion explains a rise; a drop can mean lost webhooks."
