"""Write audit entries. Nothing else does.

A service calls `authorize()`, makes its change, and calls `record()` in the same transaction.

An entry can never be changed. Its comment and the text in its values can name a subject, so they are stored apart, as
an `AuditText`, from which an erasure can remove the subject's ID.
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

from deadletters.base.requests import get_client_address
from deadletters.base.source_permissions import SourceDenied, explain_refusal, explain_selection_refusal
from deadletters.common.text import make_storable
from deadletters.models import AuditText, DeadLetter, OperatorAction, TokenName
from deadletters.models.activity import NAME_PREFIX
from queues.db import fetch_value
from queues.masking.text import mask_and_truncate, mask_text

DENIED = "denied"
DENIAL_WINDOW = timedelta(hours=1)
MAX_DENIALS = 50
"""Refusals of one kind that are recorded per user within `DENIAL_WINDOW`."""

ACCESS_ACTIONS = ("user_", "auth_group_", "social_account_", "authenticator_", "source_limit_", "token_")
"""Prefixes of the actions that grant or withdraw access. Only their comments can be erased."""

ACCOUNT_ACTIONS = (*ACCESS_ACTIONS, "account_", "source_rotate", "source_revoke", DENIED)
"""Prefixes of the actions that only users with the `audit_accounts` permission see."""

FIXED_KEYS = frozenset(
    {"action", "format", "kind", "method", "outcome", "queue", "source", "state"}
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
        PermissionDenied: The user is anonymous or lacks the permission, whose name is the exception's message.
        SourceDenied: The user's permission is limited to other sources.
    """
    actor = authorize_ignoring_limits(user, permission)
    if refusal := explain_refusal(user, permission, sources):
        raise SourceDenied(refusal)
    return actor


def authorize_ignoring_limits(user: Any, permission: str) -> Actor:
    """Like `authorize()`, for an action that affects no source, or whose sources are checked once they are known."""
    if not user.is_authenticated or not user.has_perm(permission):
        raise PermissionDenied(permission)
    return Actor(name=user.get_username(), id=str(user.pk))


def authorize_selection(user: Any, permission: str, *querysets: QuerySet[DeadLetter]) -> Actor:
    """Like `authorize()`, but refuse only if the user may act on none of these letters. The caller skips the others."""
    actor = authorize_ignoring_limits(user, permission)
    if refusal := explain_selection_refusal(user, permission, *querysets):
        raise SourceDenied(refusal)
    return actor


def authorize_letter(user: Any, permission: str, dead_letter_id: UUID) -> Actor:
    """Like `authorize()`, for the source of one letter. The caller reports a letter that does not exist."""
    return authorize_selection(user, permission, DeadLetter.objects.filter(pk=dead_letter_id))


@contextmanager
def attribute_to(request: HttpRequest) -> Iterator[None]:
    """Add a request's address and API token to the entries that this thread or task writes within the block."""
    previous = _current_request.set(request)
    try:
        yield
    finally:
        _current_request.reset(previous)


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
    """Append an entry to the audit log.

    `action` is a code such as "recover", which `descriptions` turns into text. The IDs name the targets of the action.
    `before` and `after` hold the changed values and must be JSON-serializable. Their keys cannot be erased, so they
    must not come from a user or a message. `reason` is the user's comment.
    """
    targets = {"dead_letter_id": dead_letter_id, "group_id": group_id, "run_id": run_id, "message_id": message_id}
    return record_many([{**targets, "before": before, "after": after}], actor=actor, action=action, reason=reason)[0]


@transaction.atomic(savepoint=False)
def record_many(
    entries: Iterable[Mapping[str, Any]], *, actor: Actor, action: str, reason: str = ""
) -> list[OperatorAction]:
    """Append several entries with a fixed number of queries. Each mapping holds the other arguments of `record()`."""
    reason = mask_text(make_storable(reason))
    shared = {"actor": actor.name, "actor_id": actor.id, "action": action, **_describe_client()}
    entries = list(entries)
    if len(entries) > 1:  # Django inserts many rows much faster if none of them uses a database default.
        shared |= {"at": fetch_value("SELECT statement_timestamp()"), "fixed_reason": ""}
    texts: dict[str, AuditText] = {}
    rows = []
    for entry in entries:
        columns = dict(entry)
        fixed_before, before = _split_values(action, columns.pop("before", None))
        fixed_after, after = _split_values(action, columns.pop("after", None))
        text = None
        if before or after or reason:
            key = json.dumps([before, after])  # Entries with the same text share one `AuditText`.
            if key not in texts:
                texts[key] = AuditText(before=before, after=after, reason=reason)
            text = texts[key]
        rows.append(OperatorAction(**shared, **columns, fixed_before=fixed_before, fixed_after=fixed_after, text=text))
    AuditText.objects.bulk_create(texts.values())
    return OperatorAction.objects.bulk_create(rows)


def has_recorded(*actions: str) -> bool:
    """Return True if the log has an entry of one of these actions. Entries are never deleted."""
    return select_entries(*actions).exists()


def select_entries(*actions: str) -> QuerySet[OperatorAction]:
    """Return the entries of these actions."""
    entries = OperatorAction.objects.alias(action_prefix=Left("action", NAME_PREFIX))  # The indexed expression.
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
    """Audit an event that a client can repeat at will, without letting it fill the log.

    Within `DENIAL_WINDOW`, an actor gets at most `MAX_DENIALS` entries of the action (plus one for each concurrent
    request), and the last has `limit_reached` set. The same `after` from the same client is recorded once.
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
    request = _current_request.get()
    token_id = getattr(getattr(request, "auth", None), "token_key", "")  # REST framework sets `auth`.
    name = None
    if token_id:
        name = TokenName.objects.filter(pk=token_id).values_list("name", flat=True).first()
    address = get_client_address(request) if request else None
    return {"ip_address": address, "token_id": token_id, "token_name": name or ""}


def _split_values(action: str, values: Mapping[str, Any] | None) -> tuple[Any, Any]:
    """Return the fixed and the erasable part of `before` or `after`. The second is None if there is none."""
    if values is None or action.startswith(ACCESS_ACTIONS):
        return values, None
    fixed = {
        key: value for key, value in values.items() if key in FIXED_KEYS or not value or isinstance(value, int | float)
    }
    erasable = {key: value for key, value in values.items() if key not in fixed}
    return fixed, erasable or None
