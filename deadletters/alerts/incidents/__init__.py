"""The *Incident* condition, which tells chat about failures and pages only for emergencies.

A *lane* is a message type, task, destination or perspective. An *incident* is one wave of an error in one lane, as one
alert rule sees it. A message joins an incident while it is still being retried, and stays in it as a dead letter until
its work is finished. An incident that becomes an *emergency* gets a *page*, which several incidents can share.

A check has three steps, like an evaluation in Prometheus and Alertmanager. Start reading at `check`.

1. Read the facts. `assignment` adds the new failures to incidents, and `reading` returns each incident's `facts`.
2. Decide which incidents are firing. `rules` has only pure functions.
3. Notify about the differences from the last check. `changes` finds them, and `texts` words them.
"""
