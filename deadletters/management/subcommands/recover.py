"""The `recover` subcommand, which sends letters again.

A single letter is normally sent directly (`_recover_letter`). Several letters are sent by a recovery run
(`_recover_as_run`): the command prepares the run, prints a preview, asks for confirmation and starts the run. Workers
then send the letters.

Some options need a run even for a single letter: `--dry-run`, `--patch-file` and the options of a run's `Plan`, such as
`--rate`.
"""

import sys
from collections.abc import Iterator
from typing import Any
from uuid import UUID

from django.core.management.base import CommandError
from django.db import transaction
from django.template.defaultfilters import capfirst, pluralize

from deadletters.audit.log import authorize_ignoring_limits, authorize_letter
from deadletters.base import permissions
from deadletters.base.filters.selection import Letters, Matching, Scope
from deadletters.base.source_permissions import SourceDenied, explain_refusal
from deadletters.connectors import destinations
from deadletters.contents.payloads.patches import Patch
from deadletters.contents.payloads.secrets import get_masked_warnings
from deadletters.letters.actions import ACTIONS
from deadletters.letters.calls import CallChoice
from deadletters.letters.services import recover
from deadletters.letters.services.edit import can_reveal, get_draft
from deadletters.management.subcommands.base import (
    FAILURE,
    SUCCESS,
    Context,
    UsageError,
    add_subcommand,
    parse_non_empty,
)
from deadletters.management.subcommands.edit import edit_from_file, read_file
from deadletters.management.subcommands.options import (
    add_acknowledge_option,
    add_comment_option,
    add_plan_options,
    add_selection_options,
    get_plan,
    get_selection_filter,
    has_plan_options,
)
from deadletters.management.subcommands.runs import write_run
from deadletters.management.subcommands.wait import wait_for_letter, wait_for_run, wait_for_snapshot
from deadletters.models import DeadLetter, Note, RecoveryRun, RunState
from deadletters.recovery import patching, services
from deadletters.recovery.forecast import get_forecast
from deadletters.recovery.plan import Duplicates, Plan
from deadletters.recovery.preview import Preview, build_preview, load_notes
from deadletters.recovery.queries import runs
from deadletters.recovery.queries.letter_waits import get_eta
from queues.management.interrupts import explain_interrupt
from queues.masking.text import mask_subject, mask_text

NOT_ACKNOWLEDGED = "Nothing was sent. Pass --acknowledge-warnings to recover letters that have warnings."


def register(subparsers: Any) -> None:
    parser = add_subcommand(subparsers, "recover", handle_recover, "send dead letters back to their queues")
    parser.add_argument(
        "--edited-file",
        metavar="FILE",
        type=parse_non_empty,
        help="first replace the payload of a single letter; - reads standard input",
    )
    parser.add_argument(
        "--patch-file",
        metavar="FILE",
        type=parse_non_empty,
        help="apply a JSON Patch to each letter as it is sent; - reads standard input",
    )
    parser.add_argument("--to", metavar="QUEUE", type=parse_non_empty, help="send to another known queue of the source")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--dry-run", action="store_true", help="print the preview and discard the run")
    mode.add_argument("--wait", action="store_true", help="wait, and exit with 0 only if every letter is recovered")
    parser.add_argument("--timeout", type=float, metavar="SECONDS", help="time limit for --wait (default: one day)")
    add_acknowledge_option(parser)
    add_comment_option(parser)
    add_selection_options(parser)
    add_plan_options(parser)


def handle_recover(context: Context) -> int:
    """Recover the selected letters, and return the exit code.

    With `--wait`, success means that the letters were recovered. Without it, success means only that sending has begun.
    """
    filters = get_selection_filter(context.options)
    ids = list(dict.fromkeys(context.options.ids))
    if context.options.timeout is not None and not context.options.wait:
        raise UsageError("--timeout requires --wait.")
    needs_run = context.options.patch_file or context.options.dry_run or has_plan_options(context.options)
    if len(ids) == 1 and not needs_run:
        return _recover_letter(context, ids[0])
    if context.options.edited_file:
        raise UsageError(
            "--edited-file requires exactly one letter ID, and no --patch-file, --dry-run or plan options."
        )
    scope: Scope = Letters(ids=ids) if filters is None else Matching(filters=filters)
    return _recover_as_run(context, scope)


def _recover_letter(context: Context, letter_id: UUID) -> int:
    """Send one letter without a recovery run, print the result, and return the exit code."""
    if context.options.edited_file:
        _edit_before_recovery(context, letter_id)
    # Note how often the letter has failed so far, so that `--wait` can recognize a new failure.
    prior_failures = DeadLetter.objects.filter(pk=letter_id).values_list("occurrence_count", flat=True).first() or 0
    recovery = recover(
        dead_letter_id=letter_id,
        user=context.user,
        reason=context.options.comment,
        destination=context.options.to or "",
        ignore_eta=bool(context.options.ignore_eta),
        acknowledge_warnings=context.options.acknowledge_warnings,
    )
    # `warnings` has the unacknowledged warnings that kept the letter from being sent.
    if recovery.warnings:
        context.write_message("\n".join([*(f"Warning: {warning}" for warning in recovery.warnings), NOT_ACKNOWLEDGED]))
    if recovery.is_sent:
        _write_notices(context, letter_id)
    if recovery.is_sent and context.options.wait:
        with explain_interrupt(
            f"The recovery continues. Follow it with `dead_letters show {letter_id}`. "
            f"While it is queued, `dead_letters hold {letter_id}` cancels it."
        ):
            return wait_for_letter(context, letter_id, prior_failures)

    outcome = str(recovery.result)
    actor = recovery.by or None
    timestamp = recovery.at.isoformat() if recovery.at else None
    line = f"{letter_id}  {outcome.replace('_', ' ')}"
    if actor:
        line += f", by {actor} at {timestamp}"
    context.write_result({"dead_letter_id": str(letter_id), "outcome": outcome, "by": actor, "at": timestamp}, line)
    return SUCCESS if recovery.is_sent else FAILURE


def _edit_before_recovery(context: Context, letter_id: UUID) -> None:
    """Replace the letter's payload with the contents of `--edited-file`.

    If the letter has unacknowledged warnings, the edit is skipped, because the recovery is going to be refused.
    """
    # Check now that the user may recover the letter, so that a refused recovery does not leave an edit behind.
    authorize_letter(context.user, ACTIONS["recover"].permission, letter_id)
    draft = get_draft(dead_letter_id=letter_id, user=context.user, needs_text=False)
    # Skipping the edit lets the user repeat the same command with `--acknowledge-warnings`.
    if (
        context.options.acknowledge_warnings
        or not DeadLetter.objects.only("pk").get(pk=letter_id).needs_acknowledgement()
    ):
        edit_from_file(context, letter_id, context.options.edited_file, draft.row_version)


def _write_notices(context: Context, letter_id: UUID) -> None:
    """Print the warnings of a letter that has just been sent. If its task is due later, print that time (the ETA)."""
    letter = DeadLetter.objects.defer("envelope", "envelope_raw").get(pk=letter_id)
    for notice in [*get_masked_warnings(letter), *destinations.get_notices(letter)]:
        context.write_message(f"Warning: {notice}")
    eta = None if context.options.ignore_eta else get_eta(letter)
    if eta:
        context.write_message(f"The task is sent at its ETA, {eta.isoformat()}. Pass --ignore-eta to send it now.")


def _recover_as_run(context: Context, scope: Scope) -> int:
    """Prepare a recovery run for the selected letters, print its preview, and start it once the user confirms."""
    options = context.options
    plan = get_plan(options)
    patch = Patch(read_file(options.patch_file)) if options.patch_file else None
    # Fail before creating a run that could not be started.
    if patch:
        authorize_ignoring_limits(context.user, permissions.EDIT_PAYLOAD)
    if not (options.yes or options.dry_run or sys.stdin.isatty()):
        raise UsageError(f"{scope.describe()}: pass --yes to confirm the recovery.")

    run_id = services.prepare(user=context.user, scope=scope, reason=options.comment, destination=options.to or "")
    with explain_interrupt(f"Nothing was sent. Discard the prepared run with `dead_letters runs stop {run_id}`."):
        # Once the snapshot is complete, the run is READY to be started.
        run = wait_for_snapshot(context, run_id)
        if run.state != RunState.READY:
            write_run(context, run_id)
            return FAILURE

        # The permission to edit can be limited to some sources, and the run's sources are known only now.
        if patch and (refusal := explain_refusal(context.user, permissions.EDIT_PAYLOAD, run.sources)):
            services.stop(user=context.user, run_id=run_id, reason="not permitted to edit")
            raise SourceDenied(refusal)
        run.patcher_can_reveal = can_reveal(context.user, run.sources)  # As `set_patch` will store it.
        context.write_message("\n".join(_format_preview(run, plan, patch)))
    if options.dry_run:
        services.stop(user=context.user, run_id=run_id, reason="dry run")
        if options.json:
            write_run(context, run_id)
        return SUCCESS
    _confirm_or_stop(context, run, plan)

    with transaction.atomic():
        if patch:
            services.set_patch(user=context.user, run_id=run_id, patch=patch)
        services.start(
            user=context.user,
            run_id=run_id,
            plan=plan,
            reason=options.comment,
            # `start` requires the number of letters as the confirmation of a large run.
            count=runs.count_waiting(run_id),
            acknowledge_warnings=True,  # `_confirm_or_stop` has dealt with the warnings.
        )
    if options.wait:
        with explain_interrupt(
            f"The run continues. Follow it with `dead_letters runs show {run_id}`, "
            f"or stop it with `dead_letters runs stop {run_id}`."
        ):
            return wait_for_run(context, run_id)
    write_run(context, run_id)
    return SUCCESS


def _confirm_or_stop(context: Context, run: RecoveryRun, plan: Plan) -> None:
    """Ask the user to confirm the run. Without a confirmation, stop the run and raise `CommandError`."""
    options = context.options
    try:
        # With `--yes`, it is possible that nobody reads the preview, so its warnings need an explicit option.
        if run.warned_count and options.yes and not (options.acknowledge_warnings or plan.skip_warned):
            raise CommandError(NOT_ACKNOWLEDGED)
        context.confirm("Recover these letters?")
    except CommandError:
        services.stop(user=context.user, run_id=run.pk, reason="not confirmed")
        raise


def _format_preview(run: RecoveryRun, plan: Plan, patch: Patch | None) -> Iterator[str]:
    preview = build_preview(run.run_id)
    forecast = get_forecast(run, plan, patch)
    count = f"{'' if forecast.is_exact else 'up to '}{forecast.count:,} letter{pluralize(forecast.count)}"
    yield f"{mask_text(run.scope_label)}: {count} in run {run.run_id}"
    for _code, reason, skipped in (*forecast.skips, *runs.count_reasons(run.pk)):
        yield f"  Skipping {skipped:,}: {mask_text(capfirst(reason))}"
    yield from _format_contents(preview, plan)
    for risk in preview.risks:
        affected = "count unknown" if risk.count is None else f"{risk.count:,}"
        yield f"  Warning: {risk.title} ({affected}). {risk.description}"
        yield from (f"    {mask_text(name)}" for name in risk.names)
    yield from map(_format_choice, preview.call_choices)
    yield from _format_notes(run)
    yield f"  Plan: {plan.describe()}"
    if forecast.dry_run:
        yield from _format_patch_dry_run(forecast.dry_run)


def _format_contents(preview: Preview, plan: Plan) -> Iterator[str]:
    """Yield the preview lines that summarize a run's letters: their categories, ages, order and identical calls."""
    for breakdown in preview.breakdowns or ():
        counts = ", ".join(f"{name} {count:,}" for name, count in breakdown.rows)
        if breakdown.other_letters:
            counts += f" and {breakdown.other_letters:,} in {breakdown.other_values:,} others"
        yield f"  {breakdown.title}: {counts}"
    if preview.ages is not None:
        yield "  Age: " + ", ".join(f"{count:,} {label}" for label, count in preview.ages.buckets if count)
    if preview.order:
        yield f"  Order: {preview.order.describe()}"
        if preview.order.streams:
            yield f"  Streams: {preview.order.streams:,}, each recovered in order"
    if preview.identical_calls and preview.identical_calls.letters:
        yield f"  {preview.identical_calls.describe()}. {Duplicates(plan.duplicates).label} (see --duplicates)."


def _format_notes(run: RecoveryRun) -> Iterator[str]:
    """Yield the preview lines that show operators' notes on the run's groups and letters."""

    def format_note(note: Note) -> str:
        return f"Note by {note.author}, {note.written_at:%Y-%m-%d}: {mask_text(note.text)}"

    notes = load_notes(run)
    if notes is None:
        yield "  Warning: The notes could not be loaded."
        return
    yield from (f"  {format_note(note)}" for note in notes.on_groups)
    if notes.total:
        yield f"  Letters with notes: {notes.total:,}, of which {len(notes.letters)} follow."
        yield "  --skip-noted skips them all, and holds them for inspection."
    for row in notes.letters:
        names = "".join(
            f" ({mask_text(subject.type)} {mask_subject(subject.type, subject.id)})" for subject in row.subjects
        )
        yield f"    {row.letter.pk}{names}"
        yield from (f"      {format_note(note)}" for thread in row.threads for note in thread.notes)
        if older := sum(thread.older for thread in row.threads):
            yield f"      Older notes: {older:,}"


def _format_choice(choice: CallChoice) -> str:
    """Return two preview lines for a task whose signature has changed since the letter failed.

    One line shows the call that `--by-name` would make, and the other shows the call that `--by-position` would make.
    """
    remark = "" if choice.fits_by_name else " (the worker would refuse this)"
    return f"  --by-name:     {choice.by_name}{remark}\n  --by-position: {choice.by_position}"


def _format_patch_dry_run(result: patching.DryRun) -> Iterator[str]:
    """Yield the preview lines that show how `--patch-file` would change a sample of the letters."""
    yield f"  Patch, tried on {result.checked:,}: {result.changed:,} changed, {result.unchanged:,} unchanged"
    for reason, count in result.skipped:
        yield f"    {count:,} skipped: {reason}"
    for letter_id, lines in result.diffs:
        yield f"--- {letter_id}"
        for line in lines:
            yield {"added": "+", "removed": "-", "same": " "}.get(line.kind, "") + line.text
