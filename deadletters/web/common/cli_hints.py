"""The commands that do what a page offers, for those who would rather have them in a shell or a runbook."""

from collections.abc import Sequence

from django.http import HttpRequest

from deadletters.core import permissions
from deadletters.filters import LetterFilter
from deadletters.letters.services import edit
from deadletters.models import DeadLetter, FailureGroup, RecoveryRun, RecoveryStatus, RunState
from deadletters.recovery.queries import runs
from deadletters.web.common.commands import build_command

FILL_IN = "…"
"""Stands for what a person writes."""


def for_letter(request: HttpRequest, letter: DeadLetter, decisions: Sequence[str]) -> Sequence[str]:
    """Return the commands for what this person may do to the letter as it is."""
    letter_id, user = letter.dead_letter_id, request.user
    lines = [build_command("show", letter_id)]
    if user.has_perm(permissions.RECOVER) and letter.recovery_status in (RecoveryStatus.PENDING, RecoveryStatus.HELD):
        lines.append(build_command("recover", letter_id))
    if user.has_perm(permissions.TRIAGE):
        lines += [build_command(decision.replace("_", "-"), letter_id) for decision in decisions]
        lines.append(build_command("triage", letter_id, owner=FILL_IN, comment=FILL_IN))
        lines.append(build_command("note", letter_id, text=FILL_IN))
    if user.has_perm(permissions.EDIT_PAYLOAD) and not edit.get_edit_restriction(letter):
        lines.append(build_command("edit", letter_id, show=True))
        lines.append(build_command("edit", letter_id, file="payload.json", comment=FILL_IN))
    if user.has_perm(permissions.PURGE):
        lines.append(build_command("purge", letter_id, comment=FILL_IN))
    return lines


def for_list(request: HttpRequest, filters: LetterFilter) -> Sequence[str]:
    """Return the commands for a list: to read it, to recover and to purge what is on it."""
    lines = [build_command("list", filters=filters)]
    if request.user.has_perm(permissions.RECOVER):
        lines.append(build_command("recover", filters=filters))
    if request.user.has_perm(permissions.PURGE):
        lines.append(build_command("purge", filters=filters, comment=FILL_IN))
    return lines


def for_group(request: HttpRequest, group: FailureGroup) -> Sequence[str]:
    """Return the commands for a group and its letters."""
    lines = list(for_list(request, LetterFilter(group=str(group.group_id))))
    if request.user.has_perm(permissions.TRIAGE):
        lines.append(build_command("triage", group=group.group_id, owner=FILL_IN, comment=FILL_IN))
        lines.append(build_command("note", group=group.group_id, text=FILL_IN))
    return lines


def for_run(request: HttpRequest, run: RecoveryRun) -> Sequence[str]:
    """Return the commands for a recovery run as it is."""
    lines = [build_command("runs show", run.run_id), build_command("runs items", run.run_id, state="failed_again")]
    if not request.user.has_perm(permissions.RECOVER) or run.stop_reason:
        return lines
    if run.state == RunState.READY and run.starts_at is None:
        lines.append(build_command("runs start", run.run_id, count=runs.count_waiting(run.run_id)))
    by_state = {RunState.RUNNING: ["pause", "stop"], RunState.PAUSED: ["resume", "stop"], RunState.READY: ["stop"]}
    return [*lines, *(build_command(f"runs {verb}", run.run_id) for verb in by_state.get(RunState(run.state), []))]
