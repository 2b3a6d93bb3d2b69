"""Issue and check the tokens of remote sources. Only the hash of a token is stored."""

import secrets
from hashlib import sha256
from typing import Any

from django.db.models import F, Q
from django.db.models.functions import Now

from deadletters.common.tokens import SOURCE_TOKEN_PATTERN
from deadletters.models import RemoteSource, SourceToken
from deadletters.models.sources import USE_PRECISION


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
    tokens = SourceToken.objects.filter(digest=_hash(token))
    has_ended = Q(expires_at__isnull=False, expires_at__lte=Now())
    is_fresh = Q(last_used_at__gt=Now() - USE_PRECISION) & (~has_ended | Q(last_used_at__gte=F("expires_at")))
    row: Any = tokens.select_related("source").annotate(is_fresh=is_fresh, has_ended=has_ended).first()
    if row is None:
        return None
    if not row.is_fresh:
        tokens.update(last_used_at=Now())
    source: RemoteSource = row.source
    return None if row.has_ended else source


def _hash(token: str) -> str:
    # A token has 192 random bits, so it needs neither a salt nor a slow hash.
    return sha256(token.encode()).hexdigest()
