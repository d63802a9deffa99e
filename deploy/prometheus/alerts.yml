# The root's built-in alerts (queue age, blocked sites, intake dead letters, stalled payments) are forwarded as
# SwarmAlert. Set their thresholds with its --alert-* options. The "mend" annotation suggests a fix.
groups:
  - name: task-swarm
    rules:
      - alert: SwarmRootDown
        expr: up{job="task-swarm"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Root {{ $labels.instance }} is down, so no tasks are being granted"
          mend: "Check its log for the cause, then restart swarm-root run with the same options. Queued tasks are not lost."

      - alert: SwarmLedgerAway
        expr: swarm_ledger_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Root {{ $labels.instance }} cannot read its ledger"
          mend: "See ledger_unavailable in its log. Free disk space or start PostgreSQL, and the root resumes automatically. Restore a damaged ledger with swarm-root migrate restore."

      - alert: SwarmAlert
        expr: max by (code, job) (swarm_alerts) > 0
        labels: {severity: warning}
        annotations:
          summary: "Active {{ $labels.code }} alerts: {{ $value }}"
          mend: "Run swarm-root alerts for details and suggested fixes."

      - alert: SwarmWithoutWorkers
        expr: max by (job) (swarm_tasks{status="pending"}) > 0 and on (job) max by (job) (swarm_slots) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} tasks are pending, but no workers are online"
          mend: "Run swarm workers to list recent workers. To add one, create a link with swarm-root invite and run swarm-worker LINK."

      - alert: SwarmTasksFail
        expr: >-
          sum by (job) (increase(swarm_dead_letters_total{reason!="by_hand"}[30m]))
          / sum by (job) (increase(swarm_ledger_events_total{move="granted"}[30m])) > 0.2
          and sum by (job) (increase(swarm_ledger_events_total{move="granted"}[30m])) > 50
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of attempts in the last 30 minutes ended in permanent failure"
          mend: "List the failures with swarm ls --status failed, and requeue them with swarm retry."

      - alert: SwarmStoreNearlyFull
        expr: swarm_store_free_bytes / swarm_store_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of result storage is free on {{ $labels.instance }}"
          mend: "Run swarm-root gc to delete unreferenced blocks, raise --max-disk, or add disk space."

      - alert: SwarmTurnsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(swarm_turn_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of poll latency is {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          mend: "If swarm_ledger_commit_duration_seconds is also high, the disk or database is slow. Otherwise add CPU, or share the load with a second swarm-root run on the same --ledger."

      - alert: SwarmRootFails
        expr: sum by (job, instance) (increase(swarm_http_requests_total{status="500"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Root {{ $labels.instance }} returned HTTP 500 for {{ $value | humanize }} requests in 10 minutes"
          mend: "This is a bug. Copy the ledger with swarm-root migrate backup, then report the request_failed tracebacks from the log."

      - alert: SwarmChainStale
        expr: time() - max by (job) (swarm_chain_head_timestamp_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Payments are stalled: the latest known block is {{ $value | humanizeDuration }} old"
          mend: "Check that the --rpc node is in sync. Run swarm-root wallet show to see pending payments."
