"""The drainer claims due messages, executes their handlers and records the results.

Start reading at `loop`, which leads to `claim`, `execute` and `record` in that order. `state` has the queries of the
loop, and `worker_threads` has the threads that execute the handlers. `queues.core.attempts` applies the attempt cap.
"""

from queues.drainer.loop import drain, drain_inline
from queues.drainer.state import DrainReport

__all__ = ["DrainReport", "drain", "drain_inline"]
