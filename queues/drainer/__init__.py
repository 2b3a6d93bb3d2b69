"""The drainer claims due messages, executes their handlers and records the results.

Start reading at `loop`, which calls `claim`, `execute` and `record` in that order.
"""

from queues.drainer.loop import DrainReport, drain, drain_inline

__all__ = ["DrainReport", "drain", "drain_inline"]
