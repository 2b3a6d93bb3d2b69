"""The *Incident* alert condition, which reports failures to chat, and pages an operator only for emergencies.

Start reading at `check`. A check of one alert rule has three steps:

1. Read the facts. `lanes` finds the queued messages that are failing, and `errors` categorizes failures. `assignment`
   adds the new failures to incidents, and `reading` returns the state of each incident as the classes in `facts`.
2. Decide the severity of each incident. `rules` does this with pure functions.
3. Notify about the differences from the last check. `changes` finds them, and `texts` writes the notifications.

Terms:

- An *incident* (`Incident`) is one wave of an error in one lane. Each alert rule has its own incidents. A message can
  join an incident while it is still being retried. It stays in the incident as a dead letter, until it is *finished*:
  for example, recovered, given up or deleted.
- *Earlier letters* are letters that existed already, and have now been held or have failed a recovery. They are not
  new failures, so they get separate incidents, whose `has_own_failures` is False.
- Messages are *open* if they are unfinished, and no operator has held or muted them.
- An incident's *category* (`IncidentCategory`) is one of these:
  - an *outage*, which is a failure that is expected to clear by itself;
  - a `Terminal` failure, which the application has declared permanent;
  - an *unexpected error*, which is probably a bug;
  - *not drained*, which means that no worker runs the lane's due messages.
- A failure is *lasting* if its message is a dead letter, or has kept failing for `rules.REPORT_AFTER`.
- A handler *has its own backoff* if it sets its retry delays with `backoff`. Such a handler expects other
  people's endpoints to fail, so all its HTTP and connection errors count as outages.
- A *cohort* is the set of an incident's messages that have the same error and state.
- A *verdict* is the severity that a check decides for an incident: none, retrying, needs attention or emergency.
- An *emergency* is an incident that is serious enough to page the on-call operator.
- A *page* is the open `Alert` about an emergency, not a web page. Several incidents can share one page.
- The *quiet period* (INCIDENT_QUIET_SECONDS) is the time without new failures after which the same error can start a
  new incident.

Incidents extend the lanes of `queues` to the other sources, in which each task or message type counts as a lane.
"""
