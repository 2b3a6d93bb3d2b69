"""Select muted groups. The rule is `deadletters_is_muted` in `restrictions.sql`."""

from datetime import datetime

from django.db.models import BooleanField, Func, Value

from deadletters.models import FailureGroup

_SOURCES = """ARRAY(
    SELECT c.source_table
      FROM deadletters_group_fingerprints f JOIN deadletters_group_counts c USING (fingerprint, version)
     WHERE f.group_id = %(expressions)s AND c.n > 0)"""


class IsFullyMuted(Func):
    """True for a group whose mute covers `source` at `now`, or by default the sources of all its counted letters."""

    function = "deadletters_is_muted"
    output_field = BooleanField()

    def __init__(self, now: datetime, source: str | None = None) -> None:
        sources = Value([source]) if source else Func("pk", template=_SOURCES)
        super().__init__("muted_until", "muted_sources", sources, Value(now))


def has_mute(group: FailureGroup, now: datetime) -> bool:
    """Return True if a group is muted for any source."""
    return group.muted_until is not None and group.muted_until > now
