"""API tokens. django-rest-knox generates, hashes and expires them. A token has the permissions of its user.

The functions raise `PermissionDenied` unless the acting user has the matching permission on knox's model.
"""

import re
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from django.db import transaction
from django.utils.translation import gettext as _
from knox.auth import TokenAuthentication
from knox.models import get_token_model
from rest_framework.exceptions import AuthenticationFailed
from rest_framework.request import Request

from deadletters.audit import log
from deadletters.base.exceptions import field_error
from deadletters.common.text import escape_controls
from deadletters.models import TokenName
from deadletters.reports.exports.formats import format_time

MAX_DAYS = 730
MAX_NAME_LENGTH = 100


class BearerAuthentication(TokenAuthentication):
    """Reads `Authorization: Bearer TOKEN`, whichever prefix the host project has configured for knox."""

    def authenticate_header(self, _request: Request) -> str:
        return "Bearer"

    def authenticate_credentials(self, token: bytes) -> Any:
        if not re.fullmatch(rb"[!-~]+", token):  # knox would fail to decode it or to query for it.
            raise AuthenticationFailed(_("Invalid token."))
        return super().authenticate_credentials(token)


@transaction.atomic
def create_token(*, user: Any, owner: Any, days: int, name: str = "", reason: str = "") -> dict[str, Any]:
    """Create a token for `owner`. Return its description and, under "token", the only copy of the secret.

    Raises:
        ValidationError: `days` is out of range, or `name` is too long.
    """
    actor = log.authorize(user, "knox.add_authtoken")
    if not 1 <= days <= MAX_DAYS:
        raise field_error("days", _("must be a whole number from 1 to %(limit)s") % {"limit": MAX_DAYS})
    name = escape_controls(name.strip())
    if len(name) > MAX_NAME_LENGTH:
        raise field_error("name", _("must have at most %(limit)s characters") % {"limit": MAX_NAME_LENGTH})
    token, secret = get_token_model().objects.create(user=owner, expiry=timedelta(days=days))
    if name:
        TokenName.objects.create(token_id=token.token_key, name=name)
    log.record(actor=actor, action="token_create", after=_describe(token), reason=reason)
    return {**_describe(token), "token": secret}


@transaction.atomic
def revoke_token(*, user: Any, token_id: str, reason: str = "") -> dict[str, Any]:
    """Delete a token and return its description. Raises `ObjectDoesNotExist` if no token has that id."""
    actor = log.authorize(user, "knox.delete_authtoken")
    token = get_token_model().objects.select_for_update().get(token_key=token_id)
    description = _describe(token)
    TokenName.objects.filter(pk=token_id).delete()
    token.delete()
    log.record(actor=actor, action="token_revoke", before=description, reason=reason)
    return description


def list_tokens(*, user: Any) -> Sequence[dict[str, Any]]:
    """Describe all tokens, oldest first."""
    log.authorize(user, "knox.view_authtoken")
    return [_describe(token) for token in get_token_model().objects.select_related("user").order_by("created")]


def _describe(token: Any) -> dict[str, Any]:
    return {
        "id": token.token_key,
        "name": TokenName.objects.filter(pk=token.token_key).values_list("name", flat=True).first() or "",
        "user": token.user.get_username(),
        "expires_at": format_time(token.expiry),
    }
