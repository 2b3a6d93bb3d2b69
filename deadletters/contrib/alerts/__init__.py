"""Check the alert rules, and notify operators through chat, e-mail or a pager.

Start reading at `services`, which checks each enabled `AlertRule`:

1. `conditions` finds the problems that match the rule. The *Incident* condition has its own package, `incidents`,
   and also reports long `pauses`. *Schedule missed* is in `schedules`, *Celery queue without a worker* in
   `celery_queues`, and the *Daily summary* in `summaries`.
2. `findings` turns each new problem into the text of a notification.
3. `channels` stores the notification in the outbox, from which a worker sends it with the Apprise library.

`defaults` creates the first rules, and `failures` finds the channels that do not accept notifications.

Terms:

- A *channel* is a named Apprise URL in the setting ALERT_CHANNELS. Each rule notifies one channel.
- A *pager* is a channel, such as PagerDuty, whose service opens and resolves its own incidents by a key. Every other
  channel is called *chat*.
- A *finding* (`findings.Finding`) is one thing that a check reports, such as a spike in one group.
- An *alert* (`Alert`) is a row that records that a rule has reported a finding, so that the next check does not repeat
  it.
- A *notification* (`channels.Notification`) is the text that is sent to a channel.
"""
