groups:
  - name: basic-agent
    rules:
      - alert: BasicAgentDown
        expr: up{job="basic-agent"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The agent on {{ $labels.instance }} cannot be scraped.
      - alert: BasicAgentMemberFailed
        expr: max by (job) (basic_agent_members{state="failed"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A node has failed. Run basic-agent status.
      - alert: BasicAgentAppUnhealthy
        expr: basic_agent_app_healthy == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The app on {{ $labels.instance }} fails its health check.
      - alert: BasicAgentAppCrashLoop
        expr: basic_agent_app_crash_loop == 1
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: The app on {{ $labels.instance }} is no longer restarted. Run basic-agent apps.
      - alert: BasicAgentRequestsFailing
        expr: rate(basic_agent_proxy_failed_total[5m]) + rate(basic_agent_proxy_no_endpoint_total[5m])
          > 0.01 * rate(basic_agent_proxy_requests_total[5m])
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Over 1% of the requests to {{ $labels.instance }} get no response from an app.
      - alert: BasicAgentReplicationLag
        expr: basic_agent_peer_unacknowledged_seconds > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Writes from {{ $labels.instance }} are not reaching {{ $labels.peer }}.
      - alert: BasicAgentDatabaseProblem
        expr: max by (job, node) (basic_agent_database_problems) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The database on {{ $labels.node }} has a problem. Run basic-agent database status.
      - alert: BasicAgentStoreFailing
        expr: basic_agent_store_failing == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The store on {{ $labels.instance }} cannot write.
      - alert: BasicAgentDiskNearlyFull
        expr: basic_agent_disk_free_bytes / basic_agent_disk_size_bytes < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The data disk on {{ $labels.instance }} is over 90% full.
      - alert: BasicAgentBackupFailing
        expr: basic_agent_backup_failing == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Scheduled backups fail on {{ $labels.instance }}. Run basic-agent backup list.
      - alert: BasicAgentBackupDrillFailing
        expr: max by (job) (basic_agent_backup_drill_failing) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The last backup drill failed, or the next is overdue. Run basic-agent status.
