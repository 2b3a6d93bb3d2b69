# Example alerting rules for the metrics at /metrics. Adjust the thresholds to your traffic.
groups:
  - name: deadletters
    rules:
      # A failed scrape removes the metrics, so none of the other rules can fire. The scrape needs the database too.
      - alert: DeadlettersDown
        expr: absent(deadletters_workers)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Prometheus cannot read the metrics of Deadletters. Check its web server, its database and the token.
      - alert: DeadlettersManyFailures
        expr: max by (source) (increase(deadletters_queue_messages_total{event="dead_lettered"}[15m])) > 100
        labels: {severity: page}
        annotations:
          summary: More than 100 messages from the {{ $labels.source }} were dead-lettered in 15 minutes.
      - alert: DeadlettersOldLetter
        expr: max(deadletters_oldest_open_letter_age_seconds) > 3 * 86400
        labels: {severity: ticket}
        annotations:
          summary: A dead letter has been open, or held for inspection, for more than three days.
      - alert: DeadlettersNoWorkers
        expr: max(deadletters_workers) == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: No worker has sent a heartbeat. Check the workers.
      - alert: DeadlettersWorkOverdue
        expr: max by (activity) (deadletters_overdue_seconds) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: A periodic job ({{ $labels.activity }}) is overdue. The dashboard names the likely cause.
      - alert: DeadlettersQueueBacklog
        expr: max by (source) (deadletters_queue_wait_seconds) > 600
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Messages in the {{ $labels.source }} have waited for a worker for more than ten minutes.
      - alert: DeadlettersMessagesBlocked
        expr: max by (source) (deadletters_queue_blocked_messages) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: Messages in the {{ $labels.source }} have been waiting behind dead letters for an hour.
      # A queue that is not measured has no series. Its last known state counts for a day, so a gap resolves nothing.
      - alert: DeadlettersCeleryQueueStuck
        expr: |
          last_over_time((
            max by (source, queue) (deadletters_celery_queue_length{fault!=""})
            or 0 * max by (source, queue) (deadletters_celery_queue_length)
          )[1d:1m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: The Celery queue {{ $labels.queue }} of {{ $labels.source }} has no worker, or is falling behind.
      - alert: DeadlettersDestinationUnreachable
        expr: max(deadletters_open_circuits) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: An outbox destination has been unreachable for 15 minutes.
      - alert: DeadlettersConnectorSilent
        expr: time() - max by (connector) (deadletters_connector_last_import_timestamp_seconds) > 900
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The connector {{ $labels.connector }} has not completed an import for 15 minutes.
      - alert: DeadlettersSourceSilent
        expr: max by (source) (deadletters_source_workers) == 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: The source {{ $labels.source }} has had no live worker for 15 minutes.
      - alert: DeadlettersBehind
        expr: max by (source) (deadletters_source_behind) == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: The dashboard has had a backlog of reports from {{ $labels.source }} for 10 minutes.
      - alert: DeadlettersRecordsDropped
        expr: max by (source) (deadletters_source_records{state="dropped"}) > 0
        labels: {severity: ticket}
        annotations:
          summary: Workers of {{ $labels.source }} have lost records, because their spool was full or not writable.
      - alert: DeadlettersSubscriptionMissing
        expr: max(deadletters_missing_subscriptions) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: No running code has a stored perspective, event type or hook. The Queues page names it.
      - alert: DeadlettersPerspectiveNeedsAttention
        expr: max by (perspective, state) (deadletters_perspective_state{state=~"possible_rename|needs_rebuild|event_stopped"}) == 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: The perspective {{ $labels.perspective }} stays behind until someone acts ({{ $labels.state }}).
