# Alert rules for the metrics of `requorum fleet status --textfile FILE` and the other fleet commands.
groups:
  - name: requorum-fleet
    rules:
      - alert: EtcdFleetClusterOverdue
        # Ages use Prometheus's clock, so this fires even if nothing refreshes the metrics.
        expr: >-
          time() - max by (fleet, etcd_cluster, operation) (requorum_fleet_last_success_timestamp_seconds)
          > on (fleet, operation) group_left ()
          2 * max by (fleet, operation) (requorum_fleet_period_seconds > 0)
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: etcd cluster {{ $labels.etcd_cluster }} has had no {{ $labels.operation }} for two periods.
          description: Run `requorum fleet status`. If it shows nothing overdue, check the job that writes the metrics.
      - alert: EtcdFleetClusterFailing
        expr: count by (fleet, etcd_cluster) (requorum_fleet_cluster_exit_code != 0 != 3)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: etcd cluster {{ $labels.etcd_cluster }} has a critical problem, or an operation on it failed.
          description: Run `requorum fleet status` to see the problem and the next command.
      - alert: EtcdFleetClusterWarning
        expr: count by (fleet, etcd_cluster) (requorum_fleet_cluster_state{state="warning"})
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: etcd cluster {{ $labels.etcd_cluster }} has warnings.
          description: Run `requorum fleet status` to see the warning and the next command.
      - alert: EtcdFleetCommandFailed
        expr: requorum_fleet_command_failed == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The command that writes {{ $labels.file }} failed, so the state of its clusters is unknown.
          description: Run `requorum fleet status` to see the error.
      - alert: EtcdFleetMetricsMissing
        expr: >-
          count by (fleet) (last_over_time(requorum_fleet_report_timestamp_seconds[7d]))
          unless count by (fleet) (requorum_fleet_report_timestamp_seconds)
          or on () absent(requorum_fleet_report_timestamp_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The metrics of a requorum fleet are missing.
          description: Check the node exporter, and the job that runs `requorum fleet status --textfile FILE`.
