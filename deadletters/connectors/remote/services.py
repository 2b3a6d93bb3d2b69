"""Add and remove remote sources, and rotate and revoke their tokens.

Anyone who has a remote source's token can receive the unmasked payloads of that source's recoveries. A new token is
therefore returned only once, and is never stored, logged or audited.

Each function that makes a change takes the acting `user`, and a `reason` for the audit log. It raises
`PermissionDenied` if the user may not manage the source, and `ObjectDoesNotExist` for an unknown source or token.
"""

from datetime import timedelta
from typing import Any

from django.db import transaction
from django.db.models import Max
from django.db.models.functions import Least, Now
from django.utils.translation import gettext as _
from django.views.decorators.debug import sensitive_variables

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange, field_error
from deadletters.connectors.registry import find_name_problem, get_connectors
from deadletters.connectors.remote import claims
from deadletters.connectors.remote.tokens import issue_token
from deadletters.models import (
    CeleryQueue,
    ConnectorState,
    PolicyMode,
    Reception,
    RecoveryPolicy,
    RemoteSource,
    SourceWorker,
    TaskCount,
    TaskDelivery,
)

GRACE_HOURS = 24
MAX_GRACE_HOURS = 30 * 24
MAX_ENDED_RECOVERIES = 1_000
"""How many waiting recoveries `remove_source` ends immediately. The periodic check for timeouts ends any others."""


@sensitive_variables()
@transaction.atomic
def add_source(*, user: Any, name: str, reason: str = "") -> str:
    """Add a source and return its first token. The source takes over any letters that already have its name.

    Raises:
        ValidationError: The name is invalid, or a connector or another remote source already has it. For another
            remote source, the error code is "unique".
    """
    actor = log.authorize(user, permissions.ADD_SOURCE)
    if problem := find_name_problem(name):
        raise field_error("name", problem)
    if name in get_connectors():
        raise field_error("name", _("belongs to a connector in the settings"))
    source, is_new = RemoteSource.objects.get_or_create(name=name)
    if not is_new:
        raise field_error("name", _("belongs to another source"), code="unique")
    # The workers and errors of an earlier connector with this name say nothing about the new source.
    SourceWorker.objects.filter(source=name).delete()
    CeleryQueue.objects.filter(source=name).delete()
    TaskCount.objects.filter(source=name).delete()
    TaskDelivery.objects.filter(source=name).delete()
    ConnectorState.objects.filter(name=name).update(last_error="", last_error_at=None, warnings={})
    log.record(actor=actor, action="source_add", after={"source": name}, reason=reason)
    return issue_token(source)


@sensitive_variables()
@transaction.atomic
def rotate_token(
    *, user: Any, name: str, grace_hours: int = GRACE_HOURS, newest_token_id: int | None = None, reason: str = ""
) -> str:
    """Issue and return a new token. The source's old tokens expire within `grace_hours`, to allow for a redeploy.

    Args:
        user: Needs the permission to change the source.
        name: The name of the source.
        grace_hours: How long the old tokens stay valid at most. With 0, they expire at once.
        newest_token_id: The ID of the newest token when the user opened the form, or None to skip this check.
        reason: A comment for the audit log.

    Raises:
        StaleChange: A token newer than `newest_token_id` exists, for example because the form was submitted twice.
        ValidationError: `grace_hours` is out of range.
    """
    actor = log.authorize(user, permissions.CHANGE_SOURCE, sources=[name])
    if not 0 <= grace_hours <= MAX_GRACE_HOURS:
        raise field_error("grace_hours", _("must be from 0 to %(limit)s") % {"limit": MAX_GRACE_HOURS})
    source = _lock(name)
    if newest_token_id not in (None, get_newest_token_id(source)):
        raise StaleChange
    # Never extend a token's life. PostgreSQL's LEAST ignores NULL, so a token without an expiry gets the new one.
    source.tokens.update(expires_at=Least("expires_at", Now() + timedelta(hours=grace_hours)))
    log.record(actor=actor, action="source_rotate", after={"source": name, "grace_hours": grace_hours}, reason=reason)
    return issue_token(source)


@transaction.atomic
def revoke_tokens(*, user: Any, name: str, token_id: int | None = None, reason: str = "") -> int:
    """Revoke a source's token immediately, and return the number of revoked tokens.

    If `token_id` is None, all of the source's valid tokens are revoked.
    """
    actor = log.authorize(user, permissions.CHANGE_SOURCE, sources=[name])
    tokens = _lock(name).tokens.valid()
    revoked = list(tokens.order_by("pk")) if token_id is None else [tokens.get(pk=token_id)]
    for token in revoked:
        before = {"source": name, "suffix": token.suffix}
        token.expires_at = Now()
        token.save(update_fields=["expires_at"])
        log.record(actor=actor, action="source_revoke", before=before, reason=reason)
    return len(revoked)


@transaction.atomic
def remove_source(*, user: Any, name: str, reason: str = "") -> None:
    """Delete a source with its tokens and workers. Its letters stay, and can be recovered if it is added again.

    The source's recovery policies become manual, because the next source with this name may be another service.
    """
    actor = log.authorize(user, permissions.REMOVE_SOURCE, sources=[name])
    _lock(name).delete()
    # With the source deleted, its waiting recoveries count as abandoned.
    claims.end_abandoned(MAX_ENDED_RECOVERIES)
    # Delete the records about the source's workers: reachability, heartbeats, queues, task counts and running tasks.
    Reception.objects.filter(source=name).delete()
    SourceWorker.objects.filter(source=name).delete()
    CeleryQueue.objects.filter(source=name).delete()
    TaskCount.objects.filter(source=name).delete()
    TaskDelivery.objects.filter(source=name).delete()
    # If the source has imported any failure, keep the row that counts them.
    ConnectorState.objects.filter(name=name, imported_count=0).delete()
    policies = RecoveryPolicy.objects.filter(source=name).exclude(mode=PolicyMode.MANUAL)
    for before in policies.select_for_update().values("id", "name", "source", "message_type", "mode"):
        RecoveryPolicy.objects.filter(pk=before["id"]).update(mode=PolicyMode.MANUAL)
        log.record(actor=actor, action="policy_changed", before=before, after={**before, "mode": PolicyMode.MANUAL})
    log.record(actor=actor, action="source_remove", before={"source": name}, reason=reason)


def get_newest_token_id(source: RemoteSource) -> int:
    """Return the ID of the source's newest token, even if it has expired or was revoked, or 0 if there is none."""
    return int(source.tokens.aggregate(newest=Max("pk", default=0))["newest"])


def _lock(name: str) -> RemoteSource:
    return RemoteSource.objects.select_for_update().get(name=name)
