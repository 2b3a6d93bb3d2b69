"""Issue and check the tokens of remote sources. Only the hash of a token is stored."""

import secrets
from datetime import timedelta
from hashlib import sha256
from typing import Any

from django.db.models import Q
from django.db.models.functions import Now

from deadletters.common.tokens import SOURCE_TOKEN_PATTERN
from deadletters.models import RemoteSource, SourceToken

_USE_PRECISION = timedelta(minutes=1)


def issue_token(source: RemoteSource) -> str:
    """Create a token and return the only copy of it. The caller checks the permission."""
    token = f"dls_{source.name}_{secrets.token_hex(24)}"
    SourceToken.objects.create(source=source, digest=_hash(token), suffix=token[-4:])
    return token


def authenticate(token: str) -> RemoteSource | None:
    """Return the source of a token, or None if the token is unknown, expired or revoked.

    Workers poll every few seconds, so this makes one query, and records the use only once a minute.
    """
    if not SOURCE_TOKEN_PATTERN.fullmatch(token):
        return None
    tokens = SourceToken.objects.valid().filter(digest=_hash(token))
    is_fresh = Q(last_used_at__gt=Now() - _USE_PRECISION)
    row: Any = tokens.select_related("source").annotate(is_fresh=is_fresh).first()
    if row is None:
        return None
    if not row.is_fresh:
        tokens.exclude(is_fresh).update(last_used_at=Now())
    source: RemoteSource = row.source
    return source


def _hash(token: str) -> str:
    # A token has 192 random bits, so it needs neither a salt nor a slow hash.
    return sha256(token.encode()).hexdigest()
