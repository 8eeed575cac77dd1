# Alerts for Prometheus: name this file in its setting rule_files. docs/guides/monitoring.md says how metrics get there.
groups:
  - name: posthouse
    rules:
      - alert: PosthouseDown
        expr: up{job="posthouse"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: PosthouseGroupWithoutLeader
        # With several clusters, add the label that tells them apart.
        expr: sum by (job, group) (posthouse_replica_leader) == 0
        for: 1m
        annotations:
          summary: "The quorum queues and streams of replication group {{ $labels.group }} neither confirm nor deliver"
      - alert: PosthouseNodeUnreachable
        expr: rabbitmq_unreachable_cluster_peers_count > 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} of the other nodes"
      - alert: PosthouseMessagesBuffered
        expr: posthouse_messages_buffered > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} holds confirmed messages for classic queues whose node is down"
      - alert: PosthousePublishersBlocked
        expr: >-
          rabbitmq_alarms_memory_used_watermark == 1 or rabbitmq_alarms_free_disk_space_watermark == 1
          or rabbitmq_alarms_file_descriptor_limit == 1
        annotations:
          summary: "{{ $labels.instance }} is short of memory, disk space or open files, and publishers wait"
      - alert: PosthouseConsumersBehind
        expr: posthouse_queue_delay_seconds_max > 60
        for: 5m
        annotations:
          summary: "On {{ $labels.instance }} a queue's messages wait for more than a minute"
      - alert: PosthouseConsumerGroupBehind
        # The setting kafka.max_group_delay is the threshold.
        expr: posthouse_consumer_group_behind == 1
        for: 1m
        annotations:
          summary: "The consumer group {{ $labels.group }} in {{ $labels.vhost }} does not keep up with its topics"
      - alert: PosthouseMessagesUnroutable
        # Topics of devices need no subscriber.
        expr: increase(rabbitmq_global_messages_unroutable_dropped_total{protocol!~"mqtt.*"}[5m]) > 0
        annotations:
          summary: "{{ $labels.instance }} drops messages for which there is no queue"
      - alert: PosthouseAuditFailing
        expr: posthouse_audit_up == 0
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log"
      - alert: PosthouseAuditAbridged
        expr: increase(posthouse_audit_abridged_total[5m]) > 0
        annotations:
          summary: "{{ $labels.instance }} has had too many different events to record each in its audit log"
      - alert: PosthouseLinkBroken
        expr: posthouse_links_broken > 0
        for: 2m
        annotations:
          summary: "{{ $labels.component }} {{ $labels.name }} in {{ $labels.vhost }} has links that move no messages"
      - alert: PosthouseStandbyBehind
        # A restarted node knows a standby only when that has come back.
        expr: >-
          posthouse_standby_lag_seconds > 30
          or (max_over_time(posthouse_standby_lag_seconds[1h]) unless posthouse_standby_lag_seconds)
        for: 5m
        annotations:
          summary: "The standby {{ $labels.standby }} does not keep up with {{ $labels.instance }}"
      - alert: PosthouseDatabaseDown
        expr: posthouse_database_up == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} cannot use the database {{ $labels.database }}, whose queues and outbox wait"
      - alert: PosthouseOutboxBehind
        expr: posthouse_database_outbox_lag_seconds > 60
        annotations:
          summary: "A row has been in the outbox of {{ $labels.database }} for more than a minute"
      - alert: PosthouseOutboxRejects
        expr: increase(posthouse_database_outbox_rejected_total[5m]) > 0
        annotations:
          summary: "Rows of the outbox of {{ $labels.database }} were moved to posthouse_rejected"
      - alert: PosthouseLoginsRefused
        expr: rate(rabbitmq_auth_attempts_failed_total[5m]) > 1
        for: 5m
        annotations:
          summary: "On {{ $labels.instance }} a client has a wrong password, or somebody guesses"
      - alert: PosthouseLimitNear
        expr: posthouse_limit_used_ratio >= 0.8
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is near the limit {{ $labels.kind }} {{ $labels.vhost }}"
      - alert: PosthouseFilesShort
        expr: rabbitmq_process_open_fds > 0.8 * rabbitmq_process_max_fds
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has nearly as many connections and files open as it may"
      - alert: PosthouseDiskFillsUp
        expr: predict_linear(rabbitmq_disk_space_available_bytes[1h], 86400) < rabbitmq_disk_space_available_limit_bytes
        for: 1h
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within a day"
      - alert: PosthouseCertificateExpires
        expr: posthouse_certificate_expires_at_seconds - time() < 30 * 86400
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within a month"
      - alert: PosthouseTieringFailing
        expr: posthouse_tiering_failing == 1
        for: 10m
        annotations:
          summary: "The tiering of {{ $labels.instance }} has a problem; see tiering_status"
      - alert: PosthouseBackupFailing
        # A scheduled backup is tried again within four minutes.
        expr: posthouse_backup_failing == 1
        for: 10m
        annotations:
          summary: "The backups of {{ $labels.instance }} are failing; see backup_status"
      - alert: PosthouseBackupOverdue
        expr: time() - posthouse_backup_last_success_timestamp_seconds > 2 * posthouse_backup_interval_seconds
        for: 1h
        annotations:
          summary: "{{ $labels.instance }} has missed a scheduled backup; see backup_status"
