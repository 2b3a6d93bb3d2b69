"""The keys of `DeadLetter.origin`, the JSON column in which an imported letter stores facts about its source."""

from typing import Any, TypedDict


class Origin(TypedDict, total=False):
    """The keys of `DeadLetter.origin`.

    An import omits the keys whose values are empty or False, so queries often test only whether a key exists.

    `RowBuilder.describe_origin` builds most of the keys. If the letter exists already, the SQL in `importing.sql`
    merges the new keys with the stored ones.

    Attributes:
        label: The display name of the system in which the message failed.
        message_format: "celery" if the message is meant for a Celery worker, which limits edits to its arguments.
        imported_from: Where the failure was found, such as the name of a dead-letter queue or of a worker.
        imported_at: The ISO 8601 time of the latest import that created or reopened the letter.
        worker: The name of the last worker that reported a failure after the letter was created. Read
            `DeadLetter.worker_name` instead, which also covers the first report.
        identity: The source's own id for the message, such as a task id, escaped as in a JSON string.
        digest: The hash of the message's type, destination, body and `ImportedMessage.variant`. It tells apart messages
            that have the same `identity`.
        likeness: The hash of the message's contents, if the message uses an application's own envelope format. A failed
            recovery is normally matched with its letter by the `RecoveryToken` that the message carries. If the
            consumer has dropped that token, an import finds the letter by this hash instead.
        call: A hash that is equal for calls of the same task with the same arguments, by which recovery finds
            duplicates. It is computed from unmasked values, so never show it.
        route: The fields of `connectors.base.Route`, which decide the letter's destination.
        unrecoverable_reason: Why the message can never be sent, as a text for operators.
        is_read_only: The connector can send only the original payload, and only to the original destination.
        side: Who reported the failure: "worker" for a worker, or "broker" for a trusted connector that found a Celery
            task in a dead-letter queue.
        sightings: The state that is needed to recognise a worker's report and a broker's report as the same failure. It
            has the fields of `connectors.importing.sightings.Sightings`.
        is_rejected: The consumer has both reported the failure and rejected the message. The broker may therefore
            report the same failure a second time.
        is_periodic: Celery beat sent the task.
        schedules: The run of a beat entry to which the task belongs, as a list of one `scheduled_runs.Run`.
        linked_tasks: The name and the queue (or "") of each other task that this Celery task can start, such as a
            callback. JSON returns each pair as a list.
        is_unchecked: The import could not read the Celery task's arguments, for example because the body is a pickle.
    """

    # Where the failure came from.
    label: str
    message_format: str
    imported_from: str
    imported_at: str
    worker: str

    # Recognising the same message or call.
    identity: str
    digest: str
    likeness: str
    call: str

    # Where and whether the message can be sent.
    route: dict[str, str]
    unrecoverable_reason: str
    is_read_only: bool

    # Pairing the reports of a worker and a broker.
    side: str
    sightings: dict[str, Any]
    is_rejected: bool

    # Celery tasks.
    is_periodic: bool
    schedules: list[dict[str, str]]
    linked_tasks: list[tuple[str, str]]
    is_unchecked: bool
