# Alert rules for the metrics of `requorum check --textfile FILE`.
groups:
  - name: requorum
    rules:
      - alert: EtcdCheckCritical
        expr: requorum_check_state == 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Something is wrong with etcd cluster {{ $labels.etcd_cluster }}.
          description: requorum check says what, and what to type.
      - alert: EtcdCheckWarning
        expr: requorum_check_state == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: etcd cluster {{ $labels.etcd_cluster }} has warnings.
          description: requorum check lists them. Mend each, or accept it in the inventory.
      - alert: EtcdCheckFails
        expr: requorum_check_state == 3
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: etcd cluster {{ $labels.etcd_cluster }} cannot be checked.
          description: No host answers, or the inventory cannot be read. requorum check says which.
      - alert: EtcdCheckStale
        expr: time() - requorum_check_timestamp_seconds > 3600 or absent(requorum_check_timestamp_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: requorum check does not run.
          description: Look at the timer or cron job that runs requorum check --textfile.
      - alert: EtcdRecoveryNotReady
        expr: requorum_ready_state == 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: etcd cluster {{ $labels.etcd_cluster }} could not be recovered.
          description: requorum check --ready says what is missing.
      - alert: EtcdReadinessStale
        expr: time() - requorum_ready_timestamp_seconds > 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The way to recover {{ $labels.etcd_cluster }} was not tried in the last 30 days.
          description: Run requorum check --ready as the user who runs the check.
