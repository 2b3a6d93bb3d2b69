"""What operators do with the live queues: queued messages, pauses, blocked streams, destinations and workers.

Start with `services`, which acts on one message or stream. `bulk` acts on many messages, `pauses` pauses and resumes
processing, and `subscriptions` retires perspectives and hooks whose code is gone. `queries/` provides the data for the
pages. The queues themselves are in the top-level `queues` app.

Terms:

- A *source* is one of the three queue tables: the inbox, the outbox or the perspectives. A *queue* is the inbox, the
  outbox or the events of one perspective.
- A *lane* is the part of a source that has one message type (inbox), destination (outbox) or perspective.
- A message's *position* is a number that gives the order in which the messages of a queue were sent.
- A *stream* is a sequence of messages that run in order. A dead letter can *block* its stream, so that later messages
  wait until the letter is resolved. `held_by` is the ID of that letter.
- A *stopped* message waits until an operator runs it. Its due time is `STOPPED_UNTIL`, in the far future.
- A *recovery* is a queued message that sends a dead letter again. Its `dead_letter_id` is set.
- A *hook* is a function that is called for each new dead letter of a message type (`on_dead_letter`).
- A *destination* is where the outbox sends a message. It is *unreachable* while its circuit breaker is not closed.
"""
