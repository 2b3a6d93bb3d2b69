"""The drainer claims due messages, executes their handlers and records the results.

Start reading at `loop`, which leads to `claim`, `execute` and `record` in that order. `state` has the queries of the
loop, and `worker_threads` has the threads that execute the handlers. `session` has their
transactions. `queues.core.attempts` applies the attempt cap.
`watchdog` enforces time limits, `stalls` reports other hangs, and `crash_journal` and `crash_recovery` handle crashes.

Terms:

- The *drain loop* claims messages on one thread, and hands them to *worker threads*. Within this package, a *worker*
  usually means such a thread.
- A claim is divided into *jobs*. One worker thread executes the messages of a job in order.
- A *delivery* is one claimed message. It ends with a *result*, which the drainer records in the database. A result has
  a cause only if it makes the message a dead letter.
- A *publish* is the delivery of an outbox message.
- An *atomic* handler runs in the transaction that deletes its message. A non-atomic handler runs in autocommit mode,
  and the drainer *acknowledges* (deletes) its message afterwards.
- A handler is *overdue* if it is still running after its time limit.
- The *crash journal* is a set of local files in which a drain notes how far each claimed message has got.
- A message *runs once* if its handler is not atomic and has one attempt. It is not repeated, even after a crash.
- The *store* is the `DeadLetterStore` that keeps dead letters. `dead_letter_store()` returns None if there is none.
- To *release* a message is to give up its lease without using one of its attempts.
- A *redelivery* is a recovery that the outbox sends back to another system. *Crash recovery* is unrelated: it cleans up
  after a crashed drain.
"""

from queues.drainer.loop import drain, drain_inline
from queues.drainer.state import DrainReport

__all__ = ["DrainReport", "drain", "drain_inline"]
