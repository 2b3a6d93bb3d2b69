"""The `runs` subcommands, which inspect and control recovery runs.

`totals` always means the number of a run's items in each state. A `Wait` says why a run is not advancing.
"""

from argparse import ArgumentParser
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any
from uuid import UUID

from deadletters.audit.log import authorize
from deadletters.base import permissions
from deadletters.base.filters import SIZES, CursorPage, ItemFilter, ListFilter, RunFilter
from deadletters.base.labels import get_label
from deadletters.exports.records import RUN, RUN_ITEM, RUN_STATUS
from deadletters.lifecycle.transitions import Cancellation
from deadletters.management.subcommands.base import SUCCESS, Context, add_subcommand
from deadletters.management.subcommands.options import (
    add_acknowledge_option,
    add_comment_option,
    add_filter_options,
    add_limit_option,
    add_plan_options,
    get_filter,
    get_limit,
    get_plan,
)
from deadletters.models import RecoveryRun
from deadletters.recovery import services
from deadletters.recovery.progress import DISPLAY_ORDER, Progress
from deadletters.recovery.queries import runs
from deadletters.recovery.waits import Wait, WaitKind, get_wait
from queues.masking.text import mask_text

MAX_ROWS = 1_000_000


def register(subparsers: Any) -> None:
    runs_parser = subparsers.add_parser("runs", help="inspect and control recovery runs")
    actions = runs_parser.add_subparsers(metavar="ACTION", required=True)

    def add_run_action(name: str, handler: Callable[[Context], int], description: str) -> ArgumentParser:
        parser = add_subcommand(actions, name, handler, description)
        parser.add_argument("run_id", metavar="RUN", type=UUID, help="recovery run ID")
        return parser

    parser = add_subcommand(actions, "list", handle_list, "list recovery runs, newest first")
    add_limit_option(parser, default=50, maximum=MAX_ROWS)
    add_filter_options(parser, RunFilter)

    add_run_action("show", handle_show, "show the progress and results of a run")

    parser = add_run_action("items", handle_items, "list the letters of a run")
    add_limit_option(parser, default=MAX_ROWS, maximum=MAX_ROWS)
    add_filter_options(parser, ItemFilter)

    parser = add_run_action("start", handle_start, "start a prepared run")
    parser.add_argument("--count", type=int, help="expected number of letters; required to confirm a large run")
    add_acknowledge_option(parser)
    add_comment_option(parser)
    add_plan_options(parser)

    for name, service, description in (
        ("pause", services.pause, "cancel queued recoveries, and send nothing until the run is resumed"),
        ("resume", services.resume, "resume a paused run"),
        ("end-wait", services.end_wait, "let a run continue without what it is waiting for"),
        ("stop", services.stop, "end or discard a run, and cancel its recoveries that are still queued"),
    ):
        add_comment_option(add_run_action(name, partial(handle_state_change, service=service), description))


def handle_list(context: Context) -> int:
    authorize(context.user, permissions.VIEW)
    rows = _iter_rows(runs.list_runs, get_filter(context.options, RunFilter))
    for row in islice(rows, get_limit(context.options)):
        run = row.run
        progress = describe_progress(run, row.totals)
        scope = mask_text(run.scope_label)
        line = f"{run.run_id}  {run.created_at:%Y-%m-%d %H:%M:%S}  {run.state:<8}  {scope}: {progress}"
        context.write_result(RUN.serialize(run, totals=row.totals), line)
    return SUCCESS


def handle_show(context: Context) -> int:
    authorize(context.user, permissions.VIEW)
    run = runs.get_run(context.options.run_id)
    totals = runs.count_items(run.run_id)
    wait = get_wait(run)
    lines = _format_run(run, totals, wait)
    reasons: list[dict[str, Any]] = []
    for state, reason, count in runs.count_reasons(run.run_id):
        reasons.append({"state": state, "reason": reason, "count": count})
        lines.append(f"  {count:,} {get_label(state)}: {reason}")
    lines += [f"  Warning: {mask_text(warning)}" for warning in run.warnings]
    if new_matches := runs.count_new_matches(run):
        lines.append(f"  Newer matching letters, not included in this run: {new_matches:,}")
    result = {
        **RUN_STATUS.serialize(run, totals=totals, waiting_for=wait),
        "reasons": reasons,
        "new_matches": new_matches,
    }
    context.write_result(result, lines)
    return SUCCESS


def handle_items(context: Context) -> int:
    authorize(context.user, permissions.VIEW)
    run = runs.get_run(context.options.run_id)
    items = _iter_rows(partial(runs.list_items, run.run_id), get_filter(context.options, ItemFilter))
    for item in islice(items, get_limit(context.options)):
        line = f"{item.dead_letter_id}  {item.state:<18}  {item.reason_message}".rstrip()
        context.write_result(RUN_ITEM.serialize(item), line)
    return SUCCESS


def handle_start(context: Context) -> int:
    options = context.options
    services.start(
        user=context.user,
        run_id=options.run_id,
        plan=get_plan(options),
        reason=options.comment,
        count=options.count,
        acknowledge_warnings=options.acknowledge_warnings,
    )
    write_run(context, options.run_id)
    return SUCCESS


def handle_state_change(context: Context, *, service: Callable[..., Cancellation | None]) -> int:
    """Handle `runs pause`, `resume`, `end-wait` or `stop` by calling `service`. Then print the state of the run.

    A service that cancels queued recoveries returns a `Cancellation`, whose counts are printed too.
    """
    cancellation = service(user=context.user, run_id=context.options.run_id, reason=context.options.comment)
    write_run(context, context.options.run_id, cancellation)
    return SUCCESS


def write_run(context: Context, run_id: UUID, cancellation: Cancellation | None = None) -> None:
    """Print the current state of a run. With `cancellation`, also print how many of its recoveries were cancelled."""
    run = runs.get_run(run_id)
    totals = runs.count_items(run_id)
    wait = get_wait(run)
    result = RUN_STATUS.serialize(run, totals=totals, waiting_for=wait)
    lines = _format_run(run, totals, wait)
    if cancellation:
        result |= cancellation.as_json()
        lines.append(f"  {cancellation.describe()}")
    context.write_result(result, lines)


def describe_progress(run: RecoveryRun, totals: Mapping[str, int]) -> str:
    """Return a one-line summary of a run, given its item counts by state."""
    # `plan` is None if the stored plan is invalid. `plan.canary` is the number of canaries.
    plan = runs.get_plan(run)
    return Progress.for_run(run, totals, canary=plan.canary if plan else 0).describe()


def _iter_rows[FilterT: ListFilter, RowT](
    get_page: Callable[[FilterT], CursorPage[RowT]], filters: FilterT
) -> Iterator[RowT]:
    """Yield the rows of successive pages, loading each page only when it is needed."""
    filters = replace(filters, size=max(SIZES))
    page = get_page(filters)
    yield from page.rows
    while page.next:
        page = get_page(replace(filters, after=page.next))
        yield from page.rows


def _format_run(run: RecoveryRun, totals: Mapping[str, int], wait: Wait | None) -> list[str]:
    counts = ", ".join(f"{totals[state]:,} {get_label(state)}" for state in DISPLAY_ORDER if totals.get(state))
    lines = [
        f"Run {run.run_id}: {describe_progress(run, totals)}",
        f"  {mask_text(run.scope_label)}, by {run.actor}",
        f"  {counts or 'no letters'}",
    ]
    # A manual run has stopped because its canaries failed.
    if run.offers_policy:
        lines.append("  If a service is down, a policy can keep trying. A Lead can add one on the run's page.")
    if wait:
        until = f" until {wait.until:%Y-%m-%d %H:%M:%S}" if wait.until else ""
        times = "" if wait.kind == WaitKind.SCHEDULE_DISABLED else f", since {wait.since:%Y-%m-%d %H:%M:%S}{until} UTC"
        lines.append(f"  {mask_text(wait.describe())}{times}")
        if wait.kind == WaitKind.ERROR and wait.next_send_at:
            lines.append(f"  Next canary: {wait.next_send_at:%Y-%m-%d %H:%M:%S} UTC")
        if wait.due_at:
            lines.append(f"  Next attempt: {wait.due_at:%Y-%m-%d %H:%M:%S} UTC")
        # These are the oldest letters that have been sent and have no result yet.
        lines += [f"    {letter_id}" for letter_id in wait.letter_ids]
    return lines
