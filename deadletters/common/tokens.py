"""The formats of tokens.

A recovery token links a message that was sent to another system to its dead letter. A source token is the credential
of a remote source's workers.
"""

import re
from uuid import UUID

TOKEN_HEADER = "deadletters-token"  # noqa: S105 - a header name
"""The header that carries a recovery token."""

TOKEN_PATTERN = re.compile(r"dlr_([0-9a-f]{32})")
"""The prefix lets masking recognise a token in any text."""

SOURCE_NAME_PATTERN = "[a-z][a-z0-9_-]{0,49}"

SOURCE_TOKEN_PATTERN = re.compile(rf"dls_(?P<source>{SOURCE_NAME_PATTERN})_[0-9a-f]{{48}}")
"""The name of the source lets a worker keep its spool apart from those of other sources."""


def format_token(secret: UUID) -> str:
    """Return the token for a random secret."""
    return f"dlr_{secret.hex}"


def parse_token(value: object) -> UUID | None:
    """Return the secret in a header value, or None if the value is not a token."""
    text = value.decode("ascii", "replace") if isinstance(value, bytes) else value
    match = TOKEN_PATTERN.fullmatch(text) if isinstance(text, str) else None
    return UUID(match[1]) if match else None
