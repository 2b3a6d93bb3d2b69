"""Build the template context that shows a run's progress: its counts, its items and their results.

The page polls for changes, so the context is built in two steps. `load_status` makes the few queries that tell whether
anything has changed, and `get_run_context` loads the rest.

A *wait* is the reason why the run as a whole is not sending, such as a pause of all recovery. In a build retry,
`run.generation` is the name of the deployed build.
"""

from datetime import datetime
from typing import Any

from django.http import HttpRequest
from django.urls import reverse
from django.utils import timezone

from deadletters.base import permissions
from deadletters.base.filters import ItemFilter, LetterFilter
from deadletters.base.filters.selection import Matching, parse_scope
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.groups.queries import lookup
from deadletters.letters.queries import timeline
from deadletters.letters.queries.counts import count_letters
from deadletters.letters.queries.rows import get_newest_rows
from deadletters.letters.queries.sources import get_filter_value
from deadletters.models import DeadLetter, ItemState, RecoveryRun, RunState
from deadletters.recovery.progress import Progress
from deadletters.recovery.queries import runs
from deadletters.recovery.waits import WaitKind, get_wait
from deadletters.recovery.window import FAILED
from queues.masking.text import mask_text
from queues.store.controls import database_now
from queues.workers import heartbeat

MAX_LIVE_REASONS = 50_000
"""While a run with more letters than this is running, its page does not count the reasons why items were skipped.

Counting them would read all the run's items for every update of the page.
"""


def load_status(run: RecoveryRun) -> dict[str, Any]:
    """Return the run's plan, its item counts and the reason why it waits, as part of the template context.

    The "version" entry is a string that changes whenever the page needs an update. A poll compares it with the
    browser's version before loading anything else.
    """
    plan = runs.get_plan(run)
    counts = runs.count_items(run.pk)
    progress = Progress.for_run(run, counts, canary=plan.canary if plan else 0)
    is_build_missing = _is_build_missing(run, progress)
    wait = get_wait(run)

    version_parts: list[object] = [run.state, run.row_version, is_build_missing, *counts.values()]
    seen_at = None
    if wait:
        # The page's forms submit this time, so that `services.end_wait` ends only a wait that the user has seen.
        seen_at = database_now()
        version_parts.append(wait.kind)
        for time in (wait.until, wait.next_send_at, wait.due_at):
            if time:
                version_parts.append(int(time.timestamp()))
    return {
        "plan": plan,
        "progress": progress,
        "wait": wait,
        "seen_at": seen_at,
        "is_build_missing": is_build_missing,
        "version": ".".join(map(str, version_parts)),
    }


def _is_build_missing(run: RecoveryRun, progress: Progress) -> bool:
    """Return True if a run has letters left to retry after a deploy, but no live worker runs the deployed build.

    Only this project's builds are checked. For the build of another service (`run.generation_source`), return False.
    """
    if not run.is_build_retry or run.generation_source:
        return False
    if progress.waiting + progress.in_flight == 0:
        return False
    return all(build.name != run.generation for build in heartbeat.get_live_builds())


def get_run_context(
    request: HttpRequest, run: RecoveryRun, status: dict[str, Any], filters: ItemFilter
) -> dict[str, Any]:
    """Return the template context that a run's progress page and its review have in common.

    `status` is the result of `load_status`.
    """
    now = timezone.now()
    progress = status["progress"]
    context = {
        **status,
        "run": run,
        "now": now,
        "filters": filters,
        "timeline": timeline.for_run(run, progress.stop_message),
        "audit_query": f"run={run.pk}",
        "can_recover": get_allowed_sources(request.user, permissions.RECOVER).covers(run.sources),
        "can_triage": get_allowed_sources(request.user, permissions.TRIAGE).covers(run.sources),
        "can_edit": get_allowed_sources(request.user, permissions.EDIT_PAYLOAD).covers(run.sources),
    }
    # The progress page always lists the items. The review lists them only if the user has filtered by item state.
    if filters.state or not run.awaits_start:
        context |= _get_items_context(run, filters)
    context |= _get_results_context(run, progress, now)
    if run.offers_policy:  # A manual run has stopped because its trial letters (canaries) failed.
        context["policy_url"] = _get_policy_url(request, run)
    if run.started_at and _can_estimate_end(status):
        plan = status["plan"]
        # An automatic run may first wait for a trial letter to succeed, at `opened_at`. Leave out that waiting time.
        elapsed = (now - (run.opened_at or run.started_at)).total_seconds()
        context["seconds_left"] = progress.seconds_left(rate=plan.rate if plan else None, elapsed=elapsed)
    if not progress.is_active:
        context |= _get_new_matches_context(run)
    return context


def _can_estimate_end(status: dict[str, Any]) -> bool:
    """Return True if the time until the run ends can be estimated. `status` is the result of `load_status`.

    There is no estimate in these cases:

    - The run needs a build that no worker runs.
    - Recovery is paused.
    - The run is waiting for some other reason, and has already sent all its letters.
    """
    if status["is_build_missing"]:
        return False
    wait = status["wait"]
    if not wait:
        return True
    progress: Progress = status["progress"]
    return wait.kind != WaitKind.RECOVERY_PAUSED and progress.waiting > 0


def _get_new_matches_context(run: RecoveryRun) -> dict[str, Any]:
    """Return the template context for the letters that match the run's filter, but arrived too late to be in the run.

    It has their number and the filter's query string. It is empty if there are no such letters.
    """
    count = runs.count_new_matches(run)
    if not count:
        return {}
    scope = parse_scope(run.scope)
    if not isinstance(scope, Matching):
        return {}
    return {"new_match_count": count, "scope_query": scope.filters.query()}


def _get_policy_url(request: HttpRequest, run: RecoveryRun) -> str:
    """Return the URL of the form that adds a recovery policy, or "" if the user may not add one for this run.

    The page suggests a policy when a run has stopped because its trial letters (canaries) failed. Unlike the run, a
    policy would keep trying. If possible, the URL fills in the form with the group, source and task of a failed letter.
    """
    allowed = get_allowed_sources(request.user, permissions.ADD_POLICY, permissions.RECOVER)
    canaries = run.items.filter(state__in=[*FAILED, ItemState.TIMED_OUT]).values("dead_letter_id")
    letters = DeadLetter.objects.filter(allowed.as_filter(), pk__in=canaries)
    letter = letters.only("source_table", "message_type", "error_fingerprint").first()
    if letter is None:  # No failed canary is in a source that the user may add a policy for.
        return reverse("deadletters:policy_add") if allowed.covers(run.sources) else ""
    group = lookup.get_by_fingerprint(letter.error_fingerprint or "")
    if group is None or mask_text(letter.message_type) != letter.message_type:  # A URL must not contain a secret.
        return reverse("deadletters:policy_add")
    query = {"group": str(group.pk), "source": get_filter_value(letter.source_table), "type": letter.message_type}
    return reverse("deadletters:policy_add", query=query)


def _get_items_context(run: RecoveryRun, filters: ItemFilter) -> dict[str, Any]:
    """Return the template context for one page of the run's items.

    Each entry of "items" is (item, list row of its letter, error). The error is None unless the item's recovery has
    failed and is being retried.
    """
    page = runs.list_items(run.pk, filters, failures_first=True)
    letter_ids = [item.dead_letter_id for item in page.rows]
    rows = {row.letter.pk: row for row in get_newest_rows(letter_ids, filters.size)}
    retrying_ids = [item.dead_letter_id for item in page.rows if item.is_retrying and not item.ended_at]
    errors = runs.get_retry_errors(retrying_ids)
    return {
        "items": [(item, rows.get(item.dead_letter_id), errors.get(item.dead_letter_id)) for item in page.rows],
        "next_cursor": page.next,
    }


def _get_results_context(run: RecoveryRun, progress: Progress, now: datetime) -> dict[str, Any]:
    """Return the template context for the run's results so far, such as its errors and its reasons for skipping items.

    Each result is queried only if the page can show it in the run's current state.
    """
    context: dict[str, Any] = {}
    is_stopping_or_ended = run.stop_reason or run.has_ended
    lacks_outcomes = progress.in_flight or progress.counts.get(ItemState.TIMED_OUT)
    if is_stopping_or_ended and lacks_outcomes:
        # Recoveries that the run has already sent may still be queued. If so, the page offers to cancel them.
        context["has_queued_messages"] = runs.has_queued_messages(run)
    if progress.counts.get(ItemState.RECOVERED):
        # The recovered letters whose task logged a warning during this run.
        warned = LetterFilter(status="recovered", logged_warning_in=str(run.pk))
        context["logged_warnings"] = count_letters(warned, now=now)
        context["logged_warnings_query"] = warned.query()
    if progress.failed:
        context["errors"] = runs.count_errors(run.pk)
    if run.state != RunState.RUNNING or progress.total <= MAX_LIVE_REASONS:
        context["reasons"] = runs.count_reasons(run.pk)
    return context
