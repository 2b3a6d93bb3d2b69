"""Reopen letters whose work seemed to be done: those that are recovered, or were closed as duplicates."""

from collections.abc import Sequence
from uuid import UUID

from django.utils.translation import gettext as _

from deadletters.client.messaging.messages import CELERY_FORMAT, RECOVERED_TASK_HEADER, WORKFLOW_SENT_HEADER
from deadletters.models import DeadLetter, RecoveryStatus
from queues.core.sources import OUTBOX, PERSPECTIVES
from queues.db import execute, uuid_array

# The new cycle puts every earlier message into the past, even one whose publication has not been recorded yet.
_MARK_SQL = f"""
UPDATE wh_dead_letters l
   SET reopened_at = clock_timestamp(),
       cycle = greatest(l.cycle, (
           SELECT max(t.cycle) FROM deadletters_recovery_tokens t WHERE t.dead_letter_id = l.dead_letter_id))
 WHERE l.dead_letter_id = ANY (%s::uuid[])
   AND (l.recovery_status = {RecoveryStatus.RECOVERED} OR l.duplicate_of IS NOT NULL) IS TRUE
"""  # noqa: S608 - built from constants

# Every task gets the header, because only a worker can tell whether any body has a workflow.
_SKIP_WORKFLOW_SQL = f"""
UPDATE wh_dead_letters l
   SET metadata = deadletters_merge_workflow_sent(l.metadata, jsonb_build_object('headers', jsonb_build_object(
           '{WORKFLOW_SENT_HEADER}', coalesce(
               l.metadata -> 'headers' -> 'id', l.metadata -> 'headers' -> '{RECOVERED_TASK_HEADER}',
               l.origin -> 'identity'))))
 WHERE l.dead_letter_id = ANY (%s::uuid[])
   AND (l.recovery_status = {RecoveryStatus.RECOVERED} AND l.origin ->> 'message_format' = '{CELERY_FORMAT}') IS TRUE
"""  # noqa: S608 - built from constants


def explain_obstacle(letter: DeadLetter) -> str:
    """Return why a recovered letter cannot be reopened, as the end of "The letter is …", or an empty string."""
    if letter.source_table == PERSPECTIVES:
        return _("from a perspective, which has applied the event (rebuild the perspective instead)")
    if letter.source_table == OUTBOX:
        return _("from the outbox, and every consumer would repeat or discard the message (publish a new one instead)")
    if letter.origin is None:
        return _("from a task that has committed its work (send a new message or enqueue a new task instead)")
    if letter.origin.get("is_read_only"):
        return _("from a source that resends only its own copy of the message, which it has already used")
    if not letter.is_routable:
        return _("without a stored message that can be sent")
    return ""


def mark_done_before(dead_letter_ids: Sequence[UUID]) -> None:
    """Prepare locked letters that are about to be reopened. Only those whose work seemed to be done change.

    They get the warning `done_before`, and their earlier tokens stop deciding their status. Celery has continued the
    workflow of a task that has returned, so further recoveries skip it.
    """
    execute(_MARK_SQL, [uuid_array(dead_letter_ids)])
    execute(_SKIP_WORKFLOW_SQL, [uuid_array(dead_letter_ids)])
