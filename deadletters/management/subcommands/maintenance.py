"""The maintenance subcommands: `reindex`, `recount`, `after-restore` and `run-scheduled`.

They do their work in the command's own process, so they need no Celery worker.
"""

from concurrent.futures import wait
from typing import Any

from django.core.management import CommandError

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.connectors.registry import get_connectors
from deadletters.groups.recount import recount
from deadletters.letters import search_index
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, add_subcommand
from deadletters.management.subcommands.import_letters import import_and_report
from deadletters.management.subcommands.options import add_comment_option
from deadletters.models import ConnectorState
from deadletters.recovery import restores
from queues import schema
from queues.maintenance import job_runner
from queues.management.interrupts import explain_interrupt
from queues.workers.connections import MAX_RUN_SECONDS


def register(subparsers: Any) -> None:
    description = "rebuild the masked search index now; workers do this by themselves when the masking rules change"
    parser = add_subcommand(subparsers, "reindex", handle_reindex, description)
    parser.add_argument("--pending", action="store_true", help="only index pending rows, such as after an interruption")
    parser.add_argument("--seconds", type=float, default=3600, help="time limit for indexing (default: %(default)s)")

    description = "repair the counts of groups, subjects and queues, such as after loading a partial fixture"
    add_subcommand(subparsers, "recount", handle_recount, description)

    description = "pause the queues and recovery of a restored backup, and hold its letters, so no work is repeated"
    parser = add_subcommand(subparsers, "after-restore", handle_after_restore, description)
    parser.add_argument("--release", action="store_true", help="end the holds of the restore, and no others")
    add_comment_option(parser)

    description = "run the periodic jobs once, without Celery; `queues drain` delivers the messages"
    add_subcommand(subparsers, "run-scheduled", handle_run_scheduled, description)


def handle_reindex(context: Context) -> int:
    actor = log.authorize(context.user, permissions.TRIAGE)
    if not context.options.pending:
        log.record(actor=actor, action="reindex")
        search_index.clear_index()
    with explain_interrupt("Run again with --pending, or leave the remaining rows to the workers."):
        indexed = search_index.update_index(context.options.seconds)
    has_more = search_index.has_stale_rows()
    context.write_result({"indexed": indexed, "has_more": has_more}, f"Indexed {indexed:,} rows.")
    if has_more:
        context.write_message("Some rows are still pending. Run again with --pending, or leave them to the workers.")
    return FAILURE if has_more else SUCCESS


def handle_recount(context: Context) -> int:
    log.authorize(context.user, permissions.TRIAGE)
    corrected = recount()
    context.write_result({"corrected": corrected}, f"Corrected {corrected:,} counts.")
    return SUCCESS


def handle_after_restore(context: Context) -> int:
    """Hold the unresolved letters, stop the runs and pause all work after a database backup has been restored.

    Those letters may have been recovered since the backup was made, so sending them could repeat work. `--release` ends
    the holds once an operator has checked the letters, and changes no pause. If an import is incomplete, the existing
    letters are still held, but the command fails.
    """
    if context.options.release:
        released, still_held = restores.release_backup(user=context.user, reason=context.options.comment)
        text = f"Ended the restore's hold on {released:,} letter(s), of which {still_held:,} have another hold."
        context.write_result({"released": released, "still_held": still_held}, text)
        return SUCCESS
    # Check the permissions for all sources first. Otherwise a user could import letters, but not hold them or pause.
    log.authorize(context.user, permissions.TRIAGE)
    log.authorize(context.user, permissions.RECOVER)
    with explain_interrupt("Some letters may not be held yet. Repeat this command before you start a worker."):
        try:
            is_import_complete = _import_kept_messages(context)
            held, stopped, cancellation = restores.hold_backup(user=context.user, reason=context.options.comment)
        finally:
            # This comes last, because a pause would put the queued recoveries of the backup in a new run.
            restores.pause_backup(user=context.user)
    text = f"Held {held:,} letter(s) and stopped {stopped:,} run(s). {cancellation.describe()}".strip()
    context.write_result({"held": held, "stopped": stopped, **cancellation.as_json()}, text)
    context.write_message(
        "The queues and recovery are paused. Stop the queued messages whose work has been done. Then press Resume on "
        "the dashboard, or run `resume inbox`, `resume outbox`, `resume perspectives` and `resume recovery`."
    )
    context.write_message(
        "Warning: subjects that were erased since the backup have returned, and tokens that were revoked since then "
        "are valid. Erase and revoke them again."
    )
    if not is_import_complete:
        context.write_message(
            "Some messages could not be imported, so they are not held, although they may already have been recovered. "
            "Check the connectors, and repeat this command before you start a worker."
        )
        return FAILURE
    context.write_message("Give up the letters whose work has been done, and then run `after-restore --release`.")
    return SUCCESS


def _import_kept_messages(context: Context) -> bool:
    """Import the messages that are newer than the backup, so that they can be held.

    A restore rewinds the connectors' cursors. A source such as Kafka then offers its later messages again, including
    those that have been recovered since the backup.

    Returns:
        False if any message could not be imported. The reason has then been printed.
    """
    # Skip queues, because an import empties them. If this database is only a copy, production would lose the messages.
    connectors = [
        connector for connector in get_connectors().values() if connector.polls and connector.source_keeps_messages
    ]
    if import_and_report(context, connectors) != SUCCESS:
        return False
    names = [connector.name for connector in connectors]
    incomplete = list(ConnectorState.objects.filter(name__in=names, has_backlog=True).values_list("name", flat=True))
    for name in incomplete:
        context.write_message(f"{name}: Some messages cannot be read yet, for example because a transaction is open.")
    return not incomplete


def handle_run_scheduled(context: Context) -> int:
    """Run each periodic job once, and print its result. Jobs that are disabled or running elsewhere are skipped."""
    for permission in (permissions.RECOVER, permissions.TRIAGE, permissions.PURGE):
        log.authorize(context.user, permission)
    if not schema.may_work():
        raise CommandError("No job was run, because `migrate` is running or the database is of another version.")
    # A process that has crashed may still hold the lease on a job. Wait until such leases have expired.
    job_runner.wait_for_takeover()
    # `everything` also starts the jobs that are not due yet. `runs` has a future for each job, by name.
    runs = job_runner.start_due_jobs(everything=True, patience=job_runner.get_patience())
    wait(runs.values(), timeout=MAX_RUN_SECONDS)
    exit_code = SUCCESS
    for name, run in runs.items():
        if run.done():
            result = run.result()
        else:
            result = job_runner.RunResult(
                job_runner.Outcome.FAILED, error=f"Not finished after {MAX_RUN_SECONDS} seconds."
            )
        if result.outcome is job_runner.Outcome.SUCCEEDED:
            context.write_result({"task": name, "success": True, "error": None}, f"{name}  done")
        elif result.outcome is job_runner.Outcome.FAILED:
            context.write_result({"task": name, "success": False, "error": result.error}, f"{name}  {result.error}")
            exit_code = FAILURE
    return exit_code
