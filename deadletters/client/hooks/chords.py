"""Recover a member of a chord without damaging the chord.

Most result backends count the members that have ended, including those that failed. Counted twice, a recovered task
would end its chord while other members are running, and neither the callback nor the error callback might run.
"""

from celery import Task, states
from celery.exceptions import NotRegistered


def avoid_second_count(task: Task) -> None:
    """Before a recovered task starts, make its chords wait for it again, or else take it out of them."""
    request = task.request
    # If the member is a chain, its last link has the chord.
    links = [link["options"] for link in request.chain or () if link.get("options", {}).get("chord")]
    if not (request.chord or links) or not _was_counted(task):
        return
    if request.chord and not _rejoin(task, request.group):
        request.chord = None
    for options in links:
        if not _rejoin(task, options.get("group_id")):
            del options["chord"]


def _was_counted(task: Task) -> bool:
    """Celery tells a chord about a failure right after storing it, unless the task was unknown."""
    if task.request.ignore_result or task.ignore_result:  # There is no record, so assume the usual case.
        return True
    stored = task.backend.get_task_meta(task.request.id, cache=False)
    return stored["status"] in states.READY_STATES and not isinstance(stored["result"], NotRegistered)


def _rejoin(task: Task, group_id: str | None) -> bool:
    """Undo the count of the failure. Return False if the chord has ended, or its backend has kept the failure."""
    if not any(cls.__module__ == "django_celery_results.backends.database" for cls in type(task.backend).__mro__):
        return False
    from django.db.models import F
    from django_celery_results.models import ChordCounter

    return bool(ChordCounter.objects.filter(group_id=group_id).update(count=F("count") + 1))
