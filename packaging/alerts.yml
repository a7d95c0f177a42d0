# Alerts for Prometheus: what is worth waking someone for (severity: page), and what may wait until morning (ticket).
# See docs/monitoring.md, and docs/incident.md for what to do. Each alert says where to look first. A relay that runs reports its interval,
# and gets the time of two polls more. Runs of cron do not: where they are more than some minutes apart, raise the limits
# of OutboxdLagging, OutboxdRefused and OutboxdNoSuccess above that, and also the `for` of OutboxdRunFailed.
# The dashboard's tiles have such a limit too, of 900 seconds.
groups:
  - name: outboxd
    rules:
      # The three parts fire if there is no relay at all, if a target lacks its relay, and if a job has lost its last target.
      # A target lacks its relay if it had one within the last day, or if it is down and its job's name begins with "outboxd".
      # The only relay's outage matches two parts. Neither gives way to the other, because that would hide other outages.
      # A pod that a rollout has replaced is no longer a target, so it pages nobody.
      - alert: OutboxdGone
        expr: >-
          absent(outboxd_build_info)
          or (
            (up{job=~"outboxd.*"} == 0 or (up and on (job, instance) last_over_time(outboxd_build_info[1d])))
            unless on (job, instance) outboxd_build_info
          )
          or (group by (job) (last_over_time(outboxd_build_info[1d])) unless on (job) (up or outboxd_build_info))
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "outboxd is down or not scraped"
          description: "Its events may be sent by nobody. Look at its service or container. If you removed the relay and its target or metrics file on purpose, silence this alert for a day"

      - alert: OutboxdLagging
        expr: >-
          outboxd_oldest_due_age_seconds > 300 + 2 * outboxd_interval_seconds
          or (outboxd_oldest_due_age_seconds > 300 unless outboxd_interval_seconds)
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "The oldest due event has waited for {{ $value | humanizeDuration }}"
          description: "Events are not sent, or more slowly than they are written. See: outboxd status. If outboxd_oldest_snapshot_age_seconds or outboxd_oldest_snapshot_age_transactions keeps rising, an old snapshot is the likely cause"

      - alert: OutboxdRefused
        expr: >-
          outboxd_oldest_refused_age_seconds > 300 + 2 * outboxd_interval_seconds
          or (outboxd_oldest_refused_age_seconds > 300 unless outboxd_interval_seconds)
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "Events are refused; the oldest is {{ $value | humanizeDuration }} old"
          description: "They are tried again after each back-off. See: outboxd status"

      - alert: OutboxdNoSuccess
        expr: >-
          time() - outboxd_last_success_timestamp_seconds > 600 + 2 * outboxd_interval_seconds
          or (time() - outboxd_last_success_timestamp_seconds > 600 unless outboxd_interval_seconds)
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "outboxd has had no successful poll for {{ $value | humanizeDuration }}"
          description: "No poll of run, or no run of once, ended without an error. See: outboxd status, and its log"

      - alert: OutboxdServerDown
        expr: outboxd_up == 0
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "outboxd cannot use the {{ $labels.server }}"
          description: "Sending is paused, and events use up no attempts, until that is over. See: outboxd status"

      - alert: OutboxdBrokerBlocked
        expr: outboxd_broker_blocked == 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "The broker blocks publishers"
          description: "Free its memory or disk. See: rabbitmq-diagnostics alarms"

      - alert: OutboxdSilentDestination
        expr: outboxd_silent_destination == 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "A queue confirms nothing: exchange '{{ $labels.exchange }}', routing key '{{ $labels.routing_key }}'"
          description: "Its events wait. The relay's log says whether other events wait too. See: rabbitmq-queues quorum_status QUEUE"

      # A rollout causes these for a short time. A relay reports another one until its first poll after 45 s without it.
      - alert: OutboxdRelaysDiffer
        expr: outboxd_other_relays == 1
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "The relays of one table differ: {{ $labels.problem }}"
          description: "A relay stands by and would take over, or the relays have different brokers or routes. See the relay's log, and: outboxd check"

      # The second part is for a new relay, because increase() misses what was counted before the first scrape.
      # The third is for `outboxd once`, and also watches the table's count: a run's file may be replaced before a scrape, and
      # no counter has the events that stage 1 makes DEAD. That count can be ten minutes late, and all replicas report it,
      # so it is ignored while the first part pages for the job, and ten minutes longer.
      - alert: OutboxdDeadEvents
        expr: >-
          increase(outboxd_events_dead_total[15m]) > 0
          or (outboxd_events_dead_total > 0 and ignoring (reason) time() - process_start_time_seconds < 900)
          or ignoring (reason) max without (outcome, status) (
            max_over_time(outboxd_last_run_events{outcome="dead"}[15m]) > 0
            or (
              outboxd_events{status="dead"} - min_over_time(outboxd_events{status="dead"}[15m]) > 0
              unless on (job) increase(outboxd_events_dead_total[25m]) > 0
            )
          )
        labels:
          severity: page
        annotations:
          summary: "Events are dead{{ with $labels.reason }}: {{ . }}{{ end }}"
          description: "They wait for a person. See: outboxd list --status dead{{ with $labels.reason }} --cause {{ . }}{{ end }}"

      - alert: OutboxdDeadEventsLeft
        expr: outboxd_events{status="dead"} > 0
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} dead events wait for a person"
          description: "Fix the cause, and retry or skip them. For the commands, run outboxd status with this outbox's configuration"

      # The three parts are as in OutboxdDeadEvents. No gauge has the table's expired events, so this alert misses those of
      # stage 1, and a run of `outboxd once` whose file is replaced before a scrape.
      - alert: OutboxdEventsExpired
        expr: >-
          increase(outboxd_events_expired_total[1h]) > 0
          or (outboxd_events_expired_total > 0 and time() - process_start_time_seconds < 3600)
          or max_over_time(outboxd_last_run_events{outcome="expired"}[1h]) > 0
        labels:
          severity: ticket
        annotations:
          summary: "Events have expired unsent"
          description: "An outage outlasted their deadline or max_age, or the writer sets a wrong deadline. See: outboxd list --status expired. If events expire on purpose, remove this rule"

      - alert: OutboxdNotWritten
        expr: >-
          outboxd_unmarked_events > 0 or increase(outboxd_events_unwritten_total[15m]) > 0
          or outboxd_last_run_events{outcome="unwritten"} > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The status update of events fails"
          description: "They may be sent again. See the log for the reason, and the table's triggers: outboxd check"

      - alert: OutboxdEventsGone
        expr: >-
          increase(outboxd_events_gone_total[1h]) > 0
          or max_over_time(outboxd_last_run_events{outcome="gone"}[1h]) > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} events were deleted or finished by someone else while they were sent"
          description: "Find the application or job that does it; it should leave unfinished rows to the relay"

      - alert: OutboxdKeysBlocked
        expr: outboxd_blocked_keys > 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "At least {{ $value }} ordering keys are held back by their first event"
          description: "See: outboxd status, which names each key's first event"

      - alert: OutboxdPossibleDuplicates
        expr: >-
          sum without (reason) (increase(outboxd_possible_duplicates_total[1h])) > 1000
          or max_over_time(outboxd_last_run_events{outcome="unconfirmed"}[1h]) > 1000
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} attempts of the last hour ended without a confirm"
          description: "Their events may arrive twice. See the broker, and publish_timeout"

      - alert: OutboxdBacklogUnknown
        expr: time() - outboxd_backlog_timestamp_seconds > 900 or (outboxd_build_info unless on (job, instance) outboxd_backlog_timestamp_seconds)
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "outboxd does not know its backlog"
          description: "The table could not be looked at in time, so the alerts about lag and dead events are blind"

      # `outboxd once` does not report on each server, so this alert takes the place of OutboxdServerDown.
      - alert: OutboxdRunFailed
        expr: outboxd_last_run_success == 0
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "The last run of outboxd once failed"
          description: "See the mail of cron, or: outboxd status"

      - alert: OutboxdSourceDown
        expr: outboxd_source_outages > 0
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "No row is moved from {{ $value }} tables of sources"
          description: "A table or column is gone, or a privilege. The rows stay pending. See: outboxd check"

      # The relay itself allows a row five minutes and two intervals. With cron, set `interval` to the time between two runs.
      # The count of late rows is absent if counting fails, or if one of a source's tables has no column for a row's age.
      # The age of the oldest pending row then decides.
      - alert: OutboxdSourceLagging
        expr: >-
          outboxd_source_late_rows > 0
          or (
            outboxd_source_oldest_pending_age_seconds > ignoring (source) group_left () (300 + 2 * outboxd_interval_seconds)
            or (outboxd_source_oldest_pending_age_seconds > 300 unless ignoring (source) outboxd_interval_seconds)
          ) unless outboxd_source_late_rows
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "Rows of {{ $labels.source }} have been pending for too long"
          description: "Rows are not moved, or more slowly than they are written. See: outboxd status"

      - alert: OutboxdSourceRowsStuck
        expr: outboxd_source_warnings > 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "Rows of a source cannot be moved"
          description: "They hold back their ordering keys. See: outboxd status, which names them"

      # The next two need `outboxd audit --metrics-file`, at least every hour: see docs/audit.md.
      # If you accept the loss of expired events, subtract outboxd_audit_expired_events in the first of them.
      - alert: OutboxdEventsMissing
        expr: outboxd_audit_missing_events > 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.consumer }} has not handled {{ $value }} published events"
          description: "It is behind, or they were lost after the confirm. See: outboxd audit, then outboxd replay"

      - alert: OutboxdAuditFailed
        expr: outboxd_audit_success == 0 or time() - outboxd_audit_timestamp_seconds > 7200
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "The audit of {{ $labels.consumer }} fails, or no longer runs"
          description: "Missing events would not be noticed. See journalctl -t outboxd-audit, or run outboxd audit"
