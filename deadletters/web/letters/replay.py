"""Build the command that replays a letter on a developer's machine."""

import shlex
from typing import NamedTuple

from celery import current_app

from deadletters.client.replay.exports import is_task, may_be_pickle
from deadletters.common.calls import read_arguments
from deadletters.connectors.base import SourceKind
from deadletters.connectors.registry import get_connectors
from deadletters.contents.payloads.letters import MaskedLetter
from deadletters.models import DeadLetter
from queues.core.sources import INBOX, PERSPECTIVES

PROGRAM = ("python", "manage.py", "dead_letters")
CLIENT_PROGRAM = ("python", "-m", "deadletters.client")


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


def get_replay_hint(letter: DeadLetter, contents: MaskedLetter) -> ReplayHint | None:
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
