"""Write audit entries.

A service calls `authorize()`, makes its change, and calls `record()` in the same transaction.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.core.exceptions import PermissionDenied
from django.db.models import QuerySet
from django.db.models.functions import Left, Now
from django.http import HttpRequest

from deadletters.common.text import make_storable
from deadletters.core.rights import SourceDenied, explain_refusal, explain_selection_refusal
from deadletters.models import DeadLetter, OperatorAction
from deadletters.models.activity import NAME_PREFIX
from queues.core.redaction import mask_and_truncate, mask_text

DENIED = "denied"
DENIAL_WINDOW = timedelta(hours=1)
MAX_DENIALS = 50
"""Denied requests recorded per user within `DENIAL_WINDOW`."""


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
    `before` and `after` hold the changed values and must be JSON-serializable. `reason` is the user's comment.
    """
    return OperatorAction.objects.create(
        actor=actor.name,
        actor_id=actor.id,
        action=action,
        dead_letter_id=dead_letter_id,
        group_id=group_id,
        run_id=run_id,
        message_id=message_id,
        before=before,
        after=after,
        reason=mask_text(make_storable(reason)),
    )


def record_denied(request: HttpRequest) -> None:
    """Audit a request that was refused for lack of a permission. Anonymous requests are ignored.

    Call this after the request's own transaction has rolled back, or the entry is rolled back with it.

    The entry holds the method and the masked path, but never the query string, headers or body. Within
    `DENIAL_WINDOW`, a repeated request is recorded once, and a user gets at most `MAX_DENIALS` entries (plus one for
    each concurrent request). The last entry has `limit_reached` set.
    """
    user = getattr(request, "user", None)  # A middleware can deny a request before authentication.
    if user is None or not user.is_authenticated:
        return
    denial: dict[str, Any] = {
        "method": make_storable(str(request.method))[:20],
        "path": mask_and_truncate(make_storable(request.path), 300),
    }
    recent = list(
        OperatorAction.objects.alias(action_prefix=Left("action", NAME_PREFIX))  # The indexed expression.
        .filter(action_prefix=DENIED, actor_id=str(user.pk), at__gt=Now() - DENIAL_WINDOW)
        .values_list("after", flat=True)[:MAX_DENIALS]
    )
    if len(recent) == MAX_DENIALS or denial in recent:
        return
    if len(recent) == MAX_DENIALS - 1:
        denial["limit_reached"] = True
    record(actor=Actor(name=user.get_username(), id=str(user.pk)), action=DENIED, after=denial)
