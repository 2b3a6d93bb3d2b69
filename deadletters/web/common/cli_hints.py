"""Command-line equivalents of the actions on a page, for copying into a shell or a runbook.

`build_command` formats one command. Each `for_*` function returns the commands for one kind of page.
"""

import shlex
from collections.abc import Sequence
from typing import NamedTuple

from celery import current_app
from django.http import HttpRequest

from deadletters.base import permissions
from deadletters.base.filters import LetterFilter
from deadletters.base.filters.base import ListFilter
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.client.replay.exports import is_task, may_be_pickle
from deadletters.common.calls import read_arguments
from deadletters.connectors.base import SourceKind
from deadletters.connectors.registry import get_connectors
from deadletters.contents.payloads.letters import MaskedLetter
from deadletters.models import DeadLetter, RecoveryRun, RunState
from deadletters.recovery.queries import runs
from deadletters.triage.groups.queries.group_rows import GroupRow
from deadletters.triage.letters.actions import ACTIONS, get_buttons
from deadletters.triage.letters.services import edit
from queues.core.sources import INBOX, PERSPECTIVES

PLACEHOLDER = "…"
"""Marks a value that the user has to replace."""

PROGRAM = ("python", "manage.py", "dead_letters")
CLIENT_PROGRAM = ("python", "-m", "deadletters.client")


def build_command(subcommand: str, *args: object, filters: ListFilter | None = None, **options: object) -> str:
    """Return a shell-quoted `manage.py dead_letters` command.

    Args:
        subcommand: For example "recover" or "runs stop".
        args: Positional arguments.
        filters: Each term becomes an option, such as `--status=open`. "recover" and "purge" also get the flag `--all`,
            which selects all matching letters. If the filter is empty, that flag is `--everything` instead.
        options: Further options. True becomes a flag; None and False are omitted.
    """
    parts = [*PROGRAM, *subcommand.split(), *map(str, args)]
    if filters is not None:
        if subcommand in ("recover", "purge"):
            parts.append("--everything" if filters.is_empty else "--all")
        parts += [f"--{name}={value}" for name, value in filters.terms.items()]
    for name, value in options.items():
        if value is not None and value is not False:
            flag = f"--{name.replace('_', '-')}"
            parts.append(flag if value is True else f"{flag}={value}")
    return shlex.join(parts)


def for_letter(request: HttpRequest, letter: DeadLetter) -> Sequence[str]:
    """Return the commands that the user may run on a letter."""
    letter_id = letter.dead_letter_id
    # A triage action without `fields` for the user to fill in, such as hold, needs only the letter's ID.
    simple_commands = {
        action.name: [build_command(action.name.replace("_", "-"), letter_id)]
        for action in get_buttons(letter)
        if not action.fields
    }
    commands_by_action = {
        "recover": [build_command("recover", letter_id)],
        **simple_commands,
        "reopen_recovered": [build_command("reopen-recovered", letter_id, comment=PLACEHOLDER)],
        "assign": [build_command("triage", letter_id, owner=PLACEHOLDER, comment=PLACEHOLDER)],
        "note": [build_command("note", letter_id, text=PLACEHOLDER)],
        "edit": [
            build_command("edit", letter_id, show=True),
            build_command("edit", letter_id, file="payload.json", comment=PLACEHOLDER),
        ],
        "purge": [build_command("purge", letter_id, comment=PLACEHOLDER)],
    }
    if edit.get_edit_restriction(letter):
        del commands_by_action["edit"]
    commands = [build_command("show", letter_id)]
    for name, action_commands in commands_by_action.items():
        if ACTIONS[name].is_permitted(request.user, letter) and ACTIONS[name].applies_to(letter):
            commands += action_commands
    return commands


class ReplayHint(NamedTuple):
    """A command that reproduces a letter's failure on the developer's machine, using files downloaded from its page.

    Attributes:
        command: The shell-quoted command.
        has_rollback: The command rolls back its database writes.
        needs_payload: The developer must download the unmasked payload, as well as the letter's JSON file.
    """

    command: str
    has_rollback: bool
    needs_payload: bool


def for_replay(letter: DeadLetter, contents: MaskedLetter) -> ReplayHint | None:
    """Return the command that replays a letter, which means running its code locally to debug the failure.

    Letters from the inbox, a perspective or a Celery task can be replayed. The result is None for other letters, and
    for a task whose arguments cannot be read safely.

    A replay normally reads the masked payload in the letter's JSON file. It needs a download of the raw payload if
    masking hides the whole payload. For a pickled task, the raw payload is used only if the task is this project's own.
    """
    needs_payload = contents.payload.is_hidden
    if letter.source_table in (INBOX, PERSPECTIVES):
        return _build_replay_hint(letter, is_own=True, needs_payload=needs_payload, is_pickle=False)
    # Any other letter must be a Celery task that was imported. Only imported letters have an `origin`.
    if letter.origin is None or not is_task(contents.headers, contents.payload.value):
        return None

    is_own = _is_own_task(letter)
    properties = contents.metadata.get("properties")
    content_type = properties.get("content_type") if properties else None
    is_pickle = may_be_pickle(content_type.value if content_type else None)
    if is_pickle:
        # Loading a pickle can run any code, so suggest the raw payload only for this project's own tasks. Other tasks
        # are replayed with the decoded arguments in the letter's JSON file.
        #
        # `is_own` can be wrong, because it goes by the source's name. Suppose that another service's worker reported
        # the letter, and one of this project's sources later took over that source's name. To be safe, distrust every
        # letter from a worker whose arguments the import could not read (`is_unchecked`).
        may_be_from_remote_worker = letter.origin.get("side") == "worker" and letter.origin.get("is_unchecked")
        needs_payload = is_own and not may_be_from_remote_worker
    # Without the raw payload, the task's arguments must be readable from the masked payload.
    if not needs_payload and read_arguments(contents.payload.value, "") is None:
        return None
    return _build_replay_hint(letter, is_own=is_own, needs_payload=needs_payload, is_pickle=is_pickle)


def _build_replay_hint(letter: DeadLetter, *, is_own: bool, needs_payload: bool, is_pickle: bool) -> ReplayHint:
    """Build the command that replays a letter.

    `is_own` means that the letter's code is in this Django project, so the command uses `manage.py`. The code of
    another service is run with `python -m deadletters.client`.
    """
    arguments = ["replay", f"dead-letter-{letter.pk}.json"]
    if needs_payload:
        arguments.append(f"--payload=payload-{letter.pk}.bin")
        if is_pickle:
            arguments.append("--allow-pickle")
    parts = [*PROGRAM, *arguments, "--pdb"] if is_own else [*CLIENT_PROGRAM, *arguments, "--app=YOUR_APP", "--pdb"]
    return ReplayHint(shlex.join(parts), has_rollback=is_own, needs_payload=needs_payload)


def _is_own_task(letter: DeadLetter) -> bool:
    """Return True if the letter's Celery task belongs to this Django project.

    The answer depends on where the letter came from:

    - One of the project's workers: True.
    - A broker: True if the project's Celery app has registered the task. The queue can also hold other services' tasks.
    - Anywhere else, such as an HTTP report or a file: False. `is_trusted` is False for those connectors.
    """
    connector = get_connectors().get(letter.source_table)
    if connector is None or not connector.kind.is_trusted or letter.has_remote_source():
        return False
    return connector.kind is SourceKind.WORKER or letter.message_type in current_app.tasks


def for_list(request: HttpRequest, filters: LetterFilter) -> Sequence[str]:
    """Return the commands that list, recover and purge the matching letters, as far as the user has permission."""
    commands = [build_command("list", filters=filters)]
    if request.user.has_perm(permissions.RECOVER):
        commands.append(build_command("recover", filters=filters))
    if request.user.has_perm(permissions.PURGE):
        commands.append(build_command("purge", filters=filters, comment=PLACEHOLDER))
    return commands


def for_group(request: HttpRequest, row: GroupRow, source: str = "") -> Sequence[str]:
    """Return the commands for a group and its letters. A non-empty `source` selects only that source's letters."""
    group = row.group
    commands = list(for_list(request, LetterFilter(group=str(group.group_id), source=source)))
    if get_allowed_sources(request.user, permissions.TRIAGE).covers(row.all_sources.sources):
        commands.append(build_command("triage", group=group.group_id, owner=PLACEHOLDER, comment=PLACEHOLDER))
        commands.append(build_command("note", group=group.group_id, text=PLACEHOLDER))
    return commands


def for_run(request: HttpRequest, run: RecoveryRun) -> Sequence[str]:
    """Return the commands that apply to a recovery run in its current state."""
    commands = [build_command("runs show", run.run_id), build_command("runs items", run.run_id, state="failed_again")]
    # The remaining commands control the run. A run with a `stop_reason` is already stopping or has stopped.
    if not get_allowed_sources(request.user, permissions.RECOVER).covers(run.sources) or run.stop_reason:
        return commands
    if run.state == RunState.READY and run.starts_at is None:  # Nobody has started or scheduled the run yet.
        commands.append(build_command("runs start", run.run_id, count=runs.count_waiting(run.run_id)))
    verbs_by_state = {
        RunState.RUNNING: ["pause", "stop"],
        RunState.PAUSED: ["resume", "stop"],
        RunState.READY: ["stop"],
    }
    for verb in verbs_by_state.get(RunState(run.state), []):
        commands.append(build_command(f"runs {verb}", run.run_id))
    return commands
