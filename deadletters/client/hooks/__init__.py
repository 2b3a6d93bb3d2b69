"""Hook into a Celery worker and its pool, to observe how each task ends.

Start with `worker`, which installs the hooks in the worker's main process. There, `request` writes each task's records.
`attempts` runs next to the task, often in a pool process, and tells `request` the outcome, which `outcomes` derives.
`publishing` adds headers to the task's retries, and `caught` notices errors that the task catches itself. `beat` and
`chords` each deal with the Celery feature of that name.

Terms:
    Outcome: How one attempt ended: one of Celery's states and, for a failure, the error.
    Delivery: One arrival of a message from the broker. After a crash, the broker may *redeliver* the message.
    Trace function: Celery's wrapper that runs a task, stores its result and sends its signals (`celery.app.trace`).
    Replacement: A task or workflow that takes over from a task which calls Celery's `Task.replace()`.
    Mark: A status in a task's journal entry, such as `journal.STARTED`.
"""
