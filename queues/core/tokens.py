"""Recovery tokens, which link a message that was sent to another system to its dead letter."""

import re
from typing import NamedTuple, Self
from uuid import UUID

TOKEN_HEADER = "deadletters-token"  # noqa: S105 - a header name

_TOKEN = re.compile(r"([0-9a-f]{32})\.([2-9]|[1-9][0-9]{1,8})")


class RecoveryToken(NamedTuple):
    """Identifies one recovery of a letter by the delivery cycle that it starts. Consumers treat it as opaque text."""

    dead_letter_id: UUID
    cycle: int

    def __str__(self) -> str:
        return f"{self.dead_letter_id.hex}.{self.cycle}"

    @classmethod
    def parse(cls, value: object) -> Self | None:
        """Parse a header value. Return None if it is not a token."""
        text = value.decode("ascii", "replace") if isinstance(value, bytes) else value
        match = _TOKEN.fullmatch(text) if isinstance(text, str) else None
        return cls(UUID(match[1]), int(match[2])) if match else None
