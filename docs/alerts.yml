# Prometheus alert rules for Ottla. Load them with `rule_files`, and name the scrape job `ottla`.
# For several clusters, use one job for each, with a name that starts with `ottla`.
groups:
  - name: ottla
    rules:
      - alert: OttlaNodeDown
        expr: up{job=~"ottla.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond. Do not stop another node."
      - alert: OttlaNoActiveController
        expr: sum by (job) (ottla_active_controller) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No leader can change. Run `ottla why cluster`, and start the stopped controllers."
      - alert: OttlaOfflinePartitions
        expr: max by (job) (ottla_offline_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader. Run `ottla why cluster`."
      - alert: OttlaUnderMinIsr
        expr: sum by (job) (ottla_under_min_isr_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions reject producers with acks=all. Run `ottla why cluster`."
      - alert: OttlaUnderReplicated
        expr: sum by (job) (ottla_under_replicated_partitions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have a replica out of sync. Run `ottla why cluster`."
      - alert: OttlaMirrorStalled
        expr: sum by (job) (ottla_mirror_stalled_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} read-only partitions are not being copied. Run `ottla why cluster`."
      - alert: OttlaUncleanElection
        expr: increase(ottla_unclean_leader_elections_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "An out-of-sync replica on {{ $labels.instance }} became leader. Acknowledged records may be lost."
      - alert: OttlaIsrFlapping
        expr: min_over_time(increase(ottla_isr_shrinks_total[5m])[30m:5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Followers of {{ $labels.instance }} keep leaving the ISR. Check their disks and the network."
      - alert: OttlaDiskFull
        expr: ottla_log_dir_full == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.log_dir }} on {{ $labels.instance }} is full. Free some space."
      - alert: OttlaLogDirOffline
        expr: ottla_log_dir_offline == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.log_dir }} on {{ $labels.instance }} is offline. Repair the disk, and restart the broker."
      - alert: OttlaDamagedRecords
        expr: ottla_storage_conditions{kind=~"corrupt|repairing"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged records that it has not repaired. Run `ottla why cluster`."
      - alert: OttlaRecordsRepaired
        expr: ottla_storage_conditions{kind="repaired"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged records. Check its disk."
      - alert: OttlaRecordsSetAsideOrLost
        expr: ottla_storage_conditions{kind=~"set_aside|lost"} > 0
        labels: {severity: critical}
        annotations:
          summary: "Records have left a log on {{ $labels.instance }}: {{ $labels.kind }}. Run `ottla why cluster`."
      - alert: OttlaHangingTransaction
        expr: ottla_partitions_with_late_transactions > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "read_committed consumers are blocked. Run `ottla transactions find-hanging`."
      - alert: OttlaServerErrors
        expr: rate(ottla_response_errors_total{error=~"UNKNOWN_SERVER_ERROR|KAFKA_STORAGE_ERROR|CORRUPT_MESSAGE"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps responding to {{ $labels.api }} with {{ $labels.error }}. Read its log."
      - alert: OttlaOpenFilesNearLimit
        expr: process_open_fds{job=~"ottla.*"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open files. Raise LimitNOFILE."
      - alert: OttlaCertificateExpiresSoon
        expr: ottla_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of listener {{ $labels.listener }} on {{ $labels.instance }} expires within 14 days."
