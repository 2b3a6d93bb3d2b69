"""Recover a task that belongs to a Celery chord, without damaging the chord.

A chord runs a callback once all its member tasks have ended. Most result backends detect that by counting the members
that have ended, including those that failed. A recovered member would be counted a second time. The chord would then
end while other members are still running, and possibly neither its callback nor its error callback would run.
"""

from celery import Task, states
from celery.exceptions import NotRegistered


def avoid_second_count(task: Task) -> None:
    """Keep a recovered task from being counted twice by its chord. Call this before the task starts.

    A chord counts its members as they end, and has usually counted this task's failure. If the result backend allows
    it, the chord is made to wait for the task again. Otherwise the task is detached from the chord.
    """
    request = task.request
    # If the chord's member is a chain, the chord is in the options of the chain's last task.
    links = [link["options"] for link in request.chain or () if link.get("options", {}).get("chord")]
    if not (request.chord or links) or not _was_counted(task):
        return
    if request.chord and not _rejoin(task, request.group):
        request.chord = None
    for options in links:
        if not _rejoin(task, options.get("group_id")):
            del options["chord"]


def _was_counted(task: Task) -> bool:
    """Return True if the task's chord has already counted the task's earlier failure as an ended member.

    A stored result shows this, because Celery updates the chord right after storing a failure. The exception is
    `NotRegistered`: Celery stores that error for an unknown task without updating the chord.
    """
    if task.request.ignore_result or task.ignore_result:  # No result is stored, so assume the usual case.
        return True
    stored = task.backend.get_task_meta(task.request.id, cache=False)
    return stored["status"] in states.READY_STATES and not isinstance(stored["result"], NotRegistered)


def _rejoin(task: Task, group_id: str | None) -> bool:
    """Make a chord wait for one more member, and return True if that was possible.

    It is possible only with the database backend of django-celery-results, and only while the chord has not ended.
    """
    if not any(cls.__module__ == "django_celery_results.backends.database" for cls in type(task.backend).__mro__):
        return False
    from django.db.models import F
    from django_celery_results.models import ChordCounter

    return bool(ChordCounter.objects.filter(group_id=group_id).update(count=F("count") + 1))
