"""Issue and check the tokens with which the workers of a remote source authenticate. Only a token's hash is stored."""

import secrets
from hashlib import sha256

from django.db import DEFAULT_DB_ALIAS
from django.db.models.functions import Now

from deadletters.common.tokens import SOURCE_TOKEN_PATTERN
from deadletters.models import RemoteSource, SourceToken
from deadletters.models.sources import USE_PRECISION
from queues import schema
from queues.db import fetch_all
from queues.upgrading import SchemaIsNewer

# This is raw SQL because every worker request runs it, and the ORM takes far longer to build the query than PostgreSQL
# takes to run it. `was_refused` means that a use after the token's expiry has already been recorded.
_FIND_SQL = """
SELECT source_id, expires_at <= statement_timestamp() AS has_ended,
       last_used_at > statement_timestamp() - %s AS is_recent, last_used_at >= expires_at AS was_refused,
       {is_newer} AS is_newer
  FROM deadletters_source_tokens WHERE digest = %s
"""


def issue_token(source: RemoteSource) -> str:
    """Create a token for a source and return it. Only its hash is stored. The caller must check the permission."""
    token = f"dls_{source.name}_{secrets.token_hex(24)}"
    SourceToken.objects.create(source=source, digest=_hash(token), suffix=token[-4:])
    return token


def authenticate(token: str) -> RemoteSource | None:
    """Return the source of a token, or None if the token is unknown, expired or revoked.

    Workers poll every few seconds, so this normally makes only one query. The token's `last_used_at` is updated about
    once a minute, and only the `name` field of the returned source is loaded.

    Raises:
        SchemaIsNewer: The token exists, and a later release has migrated the database. The use is not recorded.
    """
    if not SOURCE_TOKEN_PATTERN.fullmatch(token):
        return None
    statement = _FIND_SQL.format(is_newer=schema.build_newer_condition())
    if not (rows := fetch_all(statement, [USE_PRECISION, _hash(token)])):
        return None
    (row,) = rows
    if row.is_newer:
        raise SchemaIsNewer
    # The first use after the token's expiry is always recorded, even if the previous use was recent. It shows
    # that a worker still sends the expired token, which causes an alert.
    if not row.is_recent or (row.has_ended and not row.was_refused):
        SourceToken.objects.filter(digest=_hash(token)).update(last_used_at=Now())
    return None if row.has_ended else RemoteSource.from_db(DEFAULT_DB_ALIAS, ["name"], [row.source_id])


def _hash(token: str) -> str:
    # A token has 192 random bits, so it needs neither a salt nor a slow hash.
    return sha256(token.encode()).hexdigest()
