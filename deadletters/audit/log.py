"""Write audit entries.

A service calls `authorize()`, makes its change, and calls `record()` in the same transaction.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.core.exceptions import PermissionDenied

from deadletters.models import OperatorAction
from queues.core.redaction import mask_text
from queues.core.text import make_storable


@dataclass(frozen=True, kw_only=True)
class Actor:
    """The user behind an action. Both fields are stored as text, so entries survive deletion of the user."""

    name: str
    id: str = ""


def authorize(user: Any, permission: str) -> Actor:
    """Check that a user has a permission, and return the actor to pass to `record()`.

    Raises:
        PermissionDenied: The user is anonymous or lacks the permission, whose name is the exception's message.
    """
    if not user.is_authenticated or not user.has_perm(permission):
        raise PermissionDenied(permission)
    return Actor(name=user.get_username(), id=str(user.pk))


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
