"""Check permissions and write audit entries. No other module writes to the audit log.

A service calls `authorize()`, makes its change, and calls `record()` in the same transaction.

An entry (`OperatorAction`) can never be changed. However, it may mention a customer or other subject whose data must
later be erased. Each entry is therefore stored in two parts:

- The *fixed* part is in the entry itself. It holds codes, times and numbers.
- The *erasable* part is in an `AuditText` row. It holds the comment and any other text.

The model's manager merges the two parts, so queries can read `before`, `after` and `reason` as if they were columns.

A user's permission can be limited to the letters of some sources (see `base.source_permissions`). The `authorize…()`
functions differ in how they check that limit.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.core.exceptions import PermissionDenied
from django.db import transaction
from django.db.models import QuerySet
from django.db.models.functions import Left, Now
from django.http import HttpRequest

from deadletters.base.fields import clean_reason
from deadletters.base.requests import get_client_address
from deadletters.base.source_permissions import SourceDenied, explain_refusal, explain_selection_refusal, has_permission
from deadletters.common.text import make_storable
from deadletters.models import AuditText, DeadLetter, OperatorAction
from deadletters.models.activity import NAME_PREFIX
from queues.db import fetch_value
from queues.masking.text import mask_and_truncate

DENIED = "denied"
DENIAL_WINDOW = timedelta(hours=1)
MAX_DENIALS = 50
"""The maximum number of entries that `record_refusal()` writes per user and action within `DENIAL_WINDOW`."""

ACCESS_ACTIONS = ("user_", "auth_group_", "social_account_", "authenticator_", "source_limit_", "token_")
"""Prefixes of the actions that grant or withdraw access. Their `before` and `after` values are never erased."""

ACCOUNT_ACTIONS = (*ACCESS_ACTIONS, "account_", "source_rotate", "source_revoke", DENIED)
"""Prefixes of the actions that only users with the `audit_accounts` permission see."""

FIXED_KEYS = frozenset(
    {"action", "format", "hold_reason", "kind", "method", "outcome", "queue", "source", "state"}
    | {"dead_lettered_at", "lifted_at", "muted_until", "placed_at", "scheduled_for", "until"}
)
"""The keys of `before` and `after` that hold codes and times. The text under any other key can be erased."""

_current_request: ContextVar[HttpRequest | None] = ContextVar("deadletters_audit_request", default=None)


@dataclass(frozen=True, kw_only=True)
class Actor:
    """The user behind an action. Both fields are stored as text, so entries survive deletion of the user."""

    name: str
    id: str = ""


def authorize(user: Any, permission: str, *, sources: Iterable[str] | None = None) -> Actor:
    """Check that a user has a permission, and return the actor to pass to `record()`.

    Args:
        user: The acting user.
        permission: The permission's full name.
        sources: The sources that the action affects, or None if it affects every source.

    Raises:
        PermissionDenied: The user is anonymous or lacks the permission. The message is the permission's name.
        SourceDenied: The user's permission is limited to other sources.
    """
    actor = authorize_ignoring_limits(user, permission)
    if refusal := explain_refusal(user, permission, sources):
        raise SourceDenied(refusal)
    return actor


def authorize_ignoring_limits(user: Any, permission: str) -> Actor:
    """Check that a user has a permission, ignoring any limit to particular sources, and return the actor.

    Use this instead of `authorize()` if the action affects no source, or if its sources are checked later.

    Raises:
        PermissionDenied: The user is anonymous or lacks the permission.
    """
    if not user.is_authenticated or not has_permission(user, permission):
        raise PermissionDenied(permission)
    return Actor(name=user.get_username(), id=str(user.pk))


def authorize_selection(user: Any, permission: str, *querysets: QuerySet[DeadLetter]) -> Actor:
    """Check that a user has a permission for at least one of the selected letters, and return the actor.

    The caller must skip the letters of the sources that the permission does not cover. An empty selection is allowed.

    Raises:
        PermissionDenied: The user is anonymous or lacks the permission.
        SourceDenied: All of the letters are from sources that the user's permission does not cover.
    """
    actor = authorize_ignoring_limits(user, permission)
    if refusal := explain_selection_refusal(user, permission, *querysets):
        raise SourceDenied(refusal)
    return actor


def authorize_letter(user: Any, permission: str, dead_letter_id: UUID) -> Actor:
    """Check that a user has a permission for the source of one letter, and return the actor.

    This raises the same errors as `authorize()`. It does not check that the letter exists.
    """
    return authorize_selection(user, permission, DeadLetter.objects.filter(pk=dead_letter_id))


@contextmanager
def attribute_to(request: HttpRequest) -> Iterator[None]:
    """Add the request's IP address and API token to every audit entry that is written within the `with` block.

    The request is kept in a context variable, so other threads and asyncio tasks are not affected.
    """
    reset_token = _current_request.set(request)
    try:
        yield
    finally:
        _current_request.reset(reset_token)


def record(
    *,
    actor: Actor,
    action: str,
    dead_letter_id: UUID | None = None,
    group_id: UUID | None = None,
    run_id: UUID | None = None,
    message_id: UUID | None = None,
    before: Mapping[str, Any] | None = None,
    after: Mapping[str, Any] | None = None,
    reason: str = "",
) -> OperatorAction:
    """Append an entry to the audit log, and return it.

    Args:
        actor: The user who acted, as returned by `authorize()`.
        action: A code such as "recover", which `descriptions` turns into text.
        dead_letter_id, group_id, run_id, message_id: The objects that the action affected.
        before, after: The old and new values, which must be JSON-serializable. Their keys can never be erased, so do
            not use text from a user or a message as a key.
        reason: The user's comment. Secrets in it are masked.

    Raises:
        ValidationError: The comment is too long.
    """
    targets = {"dead_letter_id": dead_letter_id, "group_id": group_id, "run_id": run_id, "message_id": message_id}
    return record_many([{**targets, "before": before, "after": after}], actor=actor, action=action, reason=reason)[0]


@transaction.atomic(savepoint=False)
def record_many(
    entries: Iterable[Mapping[str, Any]], *, actor: Actor, action: str, reason: str = ""
) -> list[OperatorAction]:
    """Append several entries to the audit log with a fixed number of queries, and return them.

    The entries share `actor`, `action` and `reason`. Each mapping in `entries` holds the remaining arguments of
    `record()` for one entry, such as `dead_letter_id` and `after`.
    """
    reason = clean_reason(reason)
    shared = {"actor": actor.name, "actor_id": actor.id, "action": action, **_describe_client()}
    entries = list(entries)
    if len(entries) > 1:
        # Set the columns that have a database default. Django inserts many rows much faster if every value is given.
        shared |= {"at": fetch_value("SELECT statement_timestamp()"), "fixed_reason": ""}
    texts: dict[str, AuditText] = {}
    rows = []
    for entry in entries:
        columns = dict(entry)
        fixed_before, erasable_before = _split_values(action, columns.pop("before", None))
        fixed_after, erasable_after = _split_values(action, columns.pop("after", None))
        text = None
        if erasable_before or erasable_after or reason:
            key = json.dumps([erasable_before, erasable_after])  # Entries with the same text share one `AuditText`.
            if key not in texts:
                texts[key] = AuditText(before=erasable_before, after=erasable_after, reason=reason)
            text = texts[key]
        rows.append(OperatorAction(**shared, **columns, fixed_before=fixed_before, fixed_after=fixed_after, text=text))
    AuditText.objects.bulk_create(texts.values())
    return OperatorAction.objects.bulk_create(rows)


def has_recorded(*actions: str) -> bool:
    """Return True if any of these actions has ever been recorded in the audit log."""
    return select_entries(*actions).exists()


def select_entries(*actions: str) -> QuerySet[OperatorAction]:
    """Return the audit entries that have one of these action codes."""
    # The index covers only the start of `action`, so the query must use the same expression.
    entries = OperatorAction.objects.alias(action_prefix=Left("action", NAME_PREFIX))
    return entries.filter(action_prefix__in=actions)


def record_denied(request: HttpRequest) -> None:
    """Audit a request that was refused for lack of a permission. Anonymous requests are ignored.

    Call this after the request's own transaction has rolled back, or the entry is rolled back with it.

    The entry holds the method and the masked path, but never the query string, headers or body.
    """
    user = getattr(request, "user", None)  # A middleware can deny a request before authentication.
    if user is None or not user.is_authenticated:
        return
    denial = {
        "method": make_storable(str(request.method))[:20],
        "path": mask_and_truncate(make_storable(request.path), 300),
    }
    with attribute_to(request):
        record_refusal(actor=Actor(name=user.get_username(), id=str(user.pk)), action=DENIED, after=denial)


def record_refusal(*, actor: Actor, action: str, after: Mapping[str, Any] | None = None) -> None:
    """Audit a refused request, such as a failed sign-in.

    So that a client cannot fill the log, two limits apply to each actor and action within `DENIAL_WINDOW`:

    - At most `MAX_DENIALS` entries are written, and the last one is marked with `limit_reached`. Concurrent requests
      can exceed this limit.
    - Repeats are skipped. A refusal is a repeat if it has the same details (`after`), IP address and API token as an
      earlier one. A refusal without details never counts as a repeat.
    """
    client = _describe_client()
    recent = list(
        OperatorAction.objects.alias(action_prefix=Left("action", NAME_PREFIX))  # The indexed expression.
        .filter(action_prefix=action, actor_id=actor.id, at__gt=Now() - DENIAL_WINDOW)
        .values_list("after", "ip_address", "token_id")[:MAX_DENIALS]
    )
    if len(recent) == MAX_DENIALS:
        return
    if after and (after, client["ip_address"], client["token_id"]) in recent:
        return
    if len(recent) == MAX_DENIALS - 1:
        after = {**(after or {}), "limit_reached": True}
    record(actor=actor, action=action, after=after)


def _describe_client() -> dict[str, Any]:
    """Return the current request's IP address and API token, as `{column: value}` for an entry.

    Outside an `attribute_to()` block, there is no current request and the values are empty.
    """
    request = _current_request.get()
    token = getattr(request, "auth", None)  # The API sets `auth`. Only a user's token has the attributes below.
    return {
        "ip_address": get_client_address(request) if request else None,
        "token_id": getattr(token, "token_id", ""),
        "token_name": getattr(token, "token_name", ""),
    }


def _split_values(action: str, values: Mapping[str, Any] | None) -> tuple[Any, Any]:
    """Split an entry's `before` or `after` into `(fixed, erasable)`.

    The fixed part can never be changed. The erasable part is the text that may mention a subject, or None if there is
    no such text.
    """
    if values is None or action.startswith(ACCESS_ACTIONS):
        return values, None
    # Empty values and numbers contain no text, so they are fixed under any key.
    fixed = {
        key: value for key, value in values.items() if key in FIXED_KEYS or not value or isinstance(value, int | float)
    }
    erasable = {key: value for key, value in values.items() if key not in fixed}
    return fixed, erasable or None
