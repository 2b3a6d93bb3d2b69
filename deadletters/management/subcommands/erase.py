"""The `erase` subcommand, which permanently deletes the letters and other data about one subject, such as a customer.

`deadletters.erasure` does the work. This module shows a preview, asks for confirmation and reports the result.
"""

from collections.abc import Iterator
from typing import Any

from django.core.exceptions import ValidationError
from django.core.management.base import CommandError
from django.template.defaultfilters import pluralize
from tqdm import tqdm

from deadletters.base.exceptions import error_message
from deadletters.erasure.reports import ErasureReport
from deadletters.erasure.services import CONFLICTS, erase_subject, preview_erasure
from deadletters.letters.services.changes import require_reason
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, add_subcommand
from deadletters.management.subcommands.options import add_comment_option
from queues.management.interrupts import explain_interrupt


def register(subparsers: Any) -> None:
    description = "permanently delete a subject's letters and the copies of their contents"
    parser = add_subcommand(subparsers, "erase", handle_erase, description)
    parser.add_argument("--subject", metavar="TYPE:ID", required=True, help="the subject, such as customer:42")
    parser.add_argument("--unblock-streams", action="store_true", help="unblock streams that the letters are blocking")
    parser.add_argument("--dry-run", action="store_true", help="only show the preview")
    add_comment_option(parser)


def handle_erase(context: Context) -> int:
    """Show a preview, ask for confirmation and erase the subject. Fails if some of its letters had to be kept."""
    options = context.options
    subject_type, _colon, subject_id = options.subject.partition(":")
    arguments = {
        "user": context.user,
        "subject_type": subject_type,
        "subject_id": subject_id,
        "unblock_streams": options.unblock_streams,
    }
    try:
        report = preview_erasure(**arguments)
        if not options.dry_run:
            require_reason(options.comment)  # Reject a missing comment before asking for confirmation.
            for line in _describe(report):
                context.write_message(line)
            context.confirm("Permanently erase the subject?")
            # More letters may arrive after the preview. Passing `count` makes the erasure refuse to start in that case.
            # With `--yes`, nobody has confirmed a number, so there is none to check.
            count = None if options.yes else report.letters
            with (
                explain_interrupt("The erasure may be incomplete. Repeat the command to finish it."),
                tqdm(total=report.letters, unit="letter", disable=None) as progress,
            ):
                # Each call erases for a limited time. The state goes from "preview" through "running" to "finished".
                while report.state != "finished":
                    # An earlier, interrupted erasure may have skipped the letters that the preview has found.
                    # Continuing it would miss them again, so the first call starts from the beginning.
                    restart = report.state == "preview" and report.letters > 0
                    report = erase_subject(**arguments, reason=options.comment, count=count, restart=restart)
                    progress.update(report.letters - progress.n)
    except ValidationError as error:
        # A conflict, such as a legal hold, exits with status 1. Other validation errors are usage errors (status 2).
        errors_by_field = getattr(error, "error_dict", {})
        if any(errors[0].code in CONFLICTS for errors in errors_by_field.values()):
            raise CommandError(error_message(error)) from error
        raise
    context.write_result(report.as_json(), list(_describe(report)))
    return FAILURE if report.remaining_letters and not options.dry_run else SUCCESS


def _describe(report: ErasureReport) -> Iterator[str]:
    """Yield the lines of text for an erasure report, which is either a preview or the final result."""
    verb = "Will erase" if report.state == "preview" else "Erased"
    yield f"{verb} {report.letters:,} dead letter{pluralize(report.letters)} and the copies of their contents."
    for label, count in report.labelled_copies:
        yield f"{count:>9,}  {label}"
    # `released` describes the queued messages that can run once the letters no longer block their streams.
    if report.released:
        yield f"With --unblock-streams, {report.released.describe()}"
        yield from (stream.url for stream in report.released.streams)
    if report.other_subjects:
        yield "Other subjects also lose these letters, including:"
    for subject in report.other_subjects:
        yield f"{subject['letters']:>9,}  {subject['type']}:{subject['id']}"
    yield "Will keep:" if report.state == "preview" else "Kept:"
    for kept in report.kept:
        count_text = "-" if kept.count is None else f"{kept.count:,}"
        yield f"{count_text:>9}  {kept.reason}"
        yield from (f"{'':>9}  {letter_id}" for letter_id in kept.letters)
        yield from (f"{'':>9}  {example.label}  {example.url}".rstrip() for example in kept.examples)
