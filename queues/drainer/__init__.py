"""The drainer claims due messages, executes their handlers and records the results.

Start reading at `loop`, which leads to `claim`, `execute` and `record` in that order. `state` has the queries of the
loop, and `worker_threads` has the threads that execute the handlers. `queues.core.attempts` applies the attempt cap.

The package uses these terms:

- A *source* is the table of the inbox, the outbox or the perspectives. A *queue* is the inbox, the outbox or the events
  of one perspective.
- A *lane* is the part of a queue that has one message type, destination or perspective.
- A *stream* is a sequence of messages that must run in order. Messages without a stream are *unordered*.
- A *claim* is a batch of one lane's messages under one lease. It is divided into *jobs*, and one worker thread executes
  the messages of a job in order.
- A *delivery* is one claimed message. It ends with a *result*, which the drainer records in the database.
- To *release* a message is to give up its lease without using one of its attempts.
- A handler is *overdue* if it is still running after its time limit.
"""

from queues.drainer.loop import drain, drain_inline
from queues.drainer.state import DrainReport

__all__ = ["DrainReport", "drain", "drain_inline"]
