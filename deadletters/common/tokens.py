"""The formats of the two kinds of token.

A recovery token ("dlr_…") travels with a recovered message, and links that message to its dead letter. A source token
("dls_…") is the credential with which a service's workers call the dashboard.
"""

import re
from uuid import UUID

TOKEN_HEADER = "deadletters-token"  # noqa: S105 - a header name
"""The header that carries a recovery token."""

TOKEN_PATTERN = re.compile(r"dlr_([0-9a-f]{32})")
"""Matches a recovery token: "dlr_" and 32 hexadecimal digits. The prefix lets masking find a token in any text."""

SOURCE_NAME_PATTERN = "[a-z][a-z0-9_-]{0,49}"

SOURCE_TOKEN_PATTERN = re.compile(rf"dls_(?P<source>{SOURCE_NAME_PATTERN})_[0-9a-f]{{48}}")
"""Matches a source token, such as "dls_shop_" followed by 48 hexadecimal digits.

The token includes the source's name, so that a worker can keep its spool apart from those of other sources.
"""


def format_token(secret: UUID) -> str:
    """Return the recovery token for a random secret."""
    return f"dlr_{secret.hex}"


def parse_token(value: object) -> UUID | None:
    """Return the secret in a recovery token, given as str or bytes, or None if `value` is not a recovery token."""
    text = value.decode("ascii", "replace") if isinstance(value, bytes) else value
    match = TOKEN_PATTERN.fullmatch(text) if isinstance(text, str) else None
    return UUID(match[1]) if match else None
