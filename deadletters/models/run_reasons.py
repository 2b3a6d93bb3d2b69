"""Reasons why a recovery run stopped or paused, or an item was skipped.

Rows store a code and its parameters. The label is translated and formatted for display.
"""

from collections import defaultdict

from django.db import models
from django.utils.translation import gettext_lazy as _

from deadletters.models.decisions import Decision


class StopReason(models.TextChoices):
    """Why a run ended without sending all of its letters."""

    BY_USER = "by_user", _("stopped by %(user)s")
    CANARY_FAILED = "canary_failed", _("stopped automatically: %(failed)s of %(completed)s letters tried first failed")
    TOO_MANY_FAILURES = "too_many_failures", _("stopped automatically: %(failed)s of %(completed)s letters failed")
    CLAIMS_LOST = "claims_lost", _("stopped automatically: workers keep getting lost while they send its letters")
    CANARY_UNOBSERVED = (
        "canary_unobserved",
        _("stopped automatically: %(connector)s could not check the first letters"),
    )
    DISPATCH_FAILED = "dispatch_failed", _("stopped automatically after repeated %(error)s; see the worker's log")
    INVALID_PLAN = "invalid_plan", _("invalid options: %(error)s")
    INVALID_SCOPE = "invalid_scope", _("invalid selection: %(error)s")
    SNAPSHOT_TIMEOUT = "snapshot_timeout", _("selecting the letters took longer than %(seconds)s seconds")
    TOO_MANY_LETTERS = "too_many_letters", _("more than %(limit)s letters match; use a narrower filter")
    ERASED = "erased", _("stopped automatically: its selection or patch named a subject that was erased")
    NO_MATCHES = "no_matches", _("no letters match")


class PauseReason(models.TextChoices):
    """Why a run has paused itself."""

    CANARY_MAY_NOT_RETURN = (
        "canary_may_not_return",
        _("paused automatically: letters may fail without being reported. Check their consumer, then resume or stop"),
    )


class ItemReason(models.TextChoices):
    """Why a run did not recover one of its letters.

    `RecoveryItem.reason` stores one of these codes, or else the `Decision` that kept the letter from being sent.
    """

    RUN_STOPPED = "run_stopped", _("not sent because the run was stopped")
    WITHDRAWN = "withdrawn", _("cancelled before it left its queue")
    RECOVERING = "recovering", _("already sent by %(user)s")
    RECOVERED = "recovered", _("already recovered by %(user)s")
    RECOVERED_EARLIER = "recovered_earlier", _("an earlier delivery returned without an error")
    REDELIVERED = "redelivered", _("already sent without a confirmation")
    CHANGED = "changed", _("changed after it was selected")
    TOO_MANY_WARNINGS = "too_many_warnings", _("the review had no room for its warning; recover it in a smaller run")
    HAS_NOTE = "has_note", _("the letter or its subject has a note")
    LOCKED = "locked", _("locked by another transaction")
    CONFLICT = "conflict", _("a message with the same ID is already queued")
    NO_DESTINATION = "no_destination", _("it has no destination; choose one, or see the letter")
    BROKEN = "broken", _("the database rejected the message (SQLSTATE %(sqlstate)s)")
    NOT_PERMITTED = "not_permitted", _("the user who prepared the run may not recover letters of its source")
    GONE = "gone", _("the letter was deleted")
    PREDECESSOR_TIMED_OUT = "predecessor_timed_out", _("an earlier letter in its stream timed out")
    MESSAGE_LOST = "message_lost", _("the message is no longer in its queue")
    REFUSED = "refused", _("the recovery was refused or interrupted; the letter's page says whether it may have run")
    CLAIM_LOST = "claim_lost", _("the worker that was sending it was lost, so its result is unknown")
    OTHER_LETTER = "other_letter", _("the recovery failed, and is stored as another letter")
    NO_RECEIPT = "no_receipt", _("it was sent, but its consumer did not confirm it")
    WAIT_ENDED = "wait_ended", _("its result is unknown, and an operator stopped waiting for it")

    # Identical calls.
    DUPLICATE_CLOSED = "duplicate_closed", _("closed as a duplicate, because the newest identical call was recovered")
    DUPLICATE_DIFFERS = "duplicate_differs", _("left open, because the newest call had other parameter names")
    OLDER_RUN = "older_run", _("held, because a newer run of the schedule was recovered")
    DUPLICATE_UNKNOWN = "duplicate_unknown", _("an identical call has no known result, and may still be running")

    # Runs with a JSON Patch.
    PATCH_PATH_MISSING = "patch_path_missing", _("the path of patch operation %(number)s does not exist")
    PATCH_TEST_FAILED = "patch_test_failed", _("the test in patch operation %(number)s failed")
    PATCH_APPLIED = "patch_applied", _("an earlier edit has already made this change; recover it without the patch")
    PATCH_EXPOSES_SECRET = "patch_exposes_secret", _("the patch would copy, test or unmask a masked value")
    PATCH_NOT_JSON = "patch_not_json", _("the payload is not valid JSON")
    PATCH_DUPLICATE_KEYS = "patch_duplicate_keys", _("the payload has duplicate keys")
    PATCH_TOO_LARGE = "patch_too_large", _("the payload is too large or too deeply nested to patch")
    PAYLOAD_MISMATCH = "payload_mismatch", _("the patched payload does not fit its declared class: %(problems)s")
    IMMUTABLE_EVENT = "immutable_event", _("stored events cannot be edited")
    READ_ONLY_SOURCE = "read_only_source", _("its source can only recover the original message")
    NOT_TASK_ARGUMENTS = "not_task_arguments", _("only the JSON arguments of a task can be edited")
    TOO_MANY_VERSIONS = "too_many_versions", _("the payload has reached the maximum number of versions")


# The sentences of these decisions say what automatic recovery does next, and not why a run skipped the letter.
_SKIPPED_DECISIONS = {"held": _("the letter or its group was held"), "given_up": _("the letter had been given up")}


def format_reason(choices: type[models.TextChoices], code: str, params: object) -> str:
    """Return the translated label of `code` in `choices`, with its placeholders filled in from the dict `params`.

    A missing parameter is shown as "?". An unknown code is returned unchanged.
    """
    if code not in choices.values:
        return code
    formatted_params: defaultdict[str, object] = defaultdict(lambda: "?")
    if isinstance(params, dict):
        for name, value in params.items():
            formatted_params[name] = f"{value:,}" if isinstance(value, int) else value
    return str(choices(code).label) % formatted_params


def format_item_reason(code: str, params: object) -> str:
    """Return the translated text for a `RecoveryItem.reason`, which is an `ItemReason` or a `Decision`.

    The sentence of a `Decision` loses its initial capital and its full stop, to match the style of the `ItemReason`
    labels.
    """
    if code in _SKIPPED_DECISIONS:
        return str(_SKIPPED_DECISIONS[code])
    if code in ItemReason.values or code not in list(Decision):
        return format_reason(ItemReason, code, params)
    sentence = str(Decision(code).general_sentence)
    return sentence[:1].lower() + sentence[1:].removesuffix(".")
