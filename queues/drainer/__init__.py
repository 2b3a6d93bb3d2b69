"""The drainer claims due messages, executes their handlers and records the results.

Start reading at `loop`, which leads to `claim`, `execute` and `record` in that order. `state` has the queries of the
loop, and `worker_threads` has the threads that execute the handlers. `queues.core.attempts` applies the attempt cap.
`watchdog` enforces time limits, and `crash_journal` and `crash_recovery` deal with crashes.

Terms:

- A *drain* is one call of `drain`. Its *drain loop* claims messages on one thread, and hands them to *worker threads*.
  Within this package, a *worker* usually means such a thread.
- A *source* is the table of the inbox, the outbox or the perspectives. A *queue* is the inbox, the outbox or the events
  of one perspective.
- A *lane* is the part of a queue that has one message type, destination or perspective.
- A *stream* is a sequence of messages that must run in order. Messages without a stream are *unordered*.
- A *claim* is a batch of one lane's messages under one lease. It is divided into *jobs*, and one worker thread executes
  the messages of a job in order.
- A *delivery* is one claimed message. It ends with a *result*, which the drainer records in the database. A
  result has a *cause* only if it makes the message a dead letter.
- A *publish* is the delivery of an outbox message. A *transport* sends the message to its destination.
- An *atomic* handler runs in the transaction that deletes its message. A non-atomic handler runs in autocommit mode,
  and the drainer *acknowledges* (deletes) its message afterwards.
- To *release* a message is to give up its lease without using one of its attempts. To *refund* an attempt is to exclude
  it from the attempt cap, because the message was not at fault.
- A *suspect* is a message that may have been running when its process crashed. Its attempt is *provisional*: it counts
  only if the message crashes a process again. To find out, the message next *runs alone*, or *in isolation*, as the
  only handler in its process.
- A handler is *overdue* if it is still running after its time limit.
- The *crash journal* is a set of local files in which a drain notes how far each claimed message has got.
- A message *runs once* if its handler is not atomic and has one attempt. It is not repeated, even after a crash.
- A *recovery* is a message that tries a dead letter again. A *redelivery* is a recovery that the outbox sends back to
  another system. *Crash recovery* is unrelated: it cleans up after a crashed drain.
- The *store* is the `DeadLetterStore` that keeps dead letters. `dead_letter_store()` returns None if there is none.
"""

from queues.drainer.loop import drain, drain_inline
from queues.drainer.state import DrainReport

__all__ = ["DrainReport", "drain", "drain_inline"]
