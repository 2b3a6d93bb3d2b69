"""Operators' views of the live queues and actions on them: messages, pauses, blocked streams, destinations and workers.

Start with `services`, which acts on one message or stream. `bulk` acts on many messages, `pauses` pauses and resumes
processing, and `subscriptions` retires perspectives and hooks whose code is gone. `queries/` provides the data for the
pages. The queues themselves are in the top-level `queues` app.

Terms:

- A *stopped* message waits until an operator runs it. Its due time is `STOPPED_UNTIL`, in the far future.
- A *destination* is where the outbox sends a message. It is *unreachable* while its circuit breaker is not closed.
"""
