"""The warnings of a task that died with its worker. The dashboard removes each one when it stops being true."""

WORKER_DIED_WARNING = "The task's outcome is unknown. It may have done some or all of its work before its worker died."
BROKER_HAS_TASK_WARNING = (
    "The broker still has this task and will deliver it again. Recovery could then run it twice. If that delivery "
    "succeeds, this letter closes by itself."
)
