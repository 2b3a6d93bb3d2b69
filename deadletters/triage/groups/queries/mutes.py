"""Select muted groups. The rule is `deadletters_is_muted` in `restrictions.sql`, which recovery also follows."""

from datetime import datetime

from django.db.models import BooleanField, Func, Value

from deadletters.models import FailureGroup

_SOURCES = """ARRAY(
    SELECT c.source_table
      FROM deadletters_group_fingerprints f JOIN deadletters_group_counts c USING (fingerprint, version)
     WHERE f.group_id = %(expressions)s AND c.n > 0)"""


class HasMute(Func):
    """True for a group that has a mute at `now`. If `sources` are given, the mute must cover all of them."""

    function = "deadletters_is_muted"
    output_field = BooleanField()

    def __init__(self, now: datetime, sources: Value | Func | None = None) -> None:
        super().__init__("muted_until", "muted_until_generation", "muted_sources", sources or Value([]), Value(now))


class IsFullyMuted(HasMute):
    """True for a group whose mute covers `source`, or by default the sources of all its counted letters."""

    def __init__(self, now: datetime, source: str | None = None) -> None:
        super().__init__(now, Value([source]) if source else Func("pk", template=_SOURCES))


def may_have_mute(group: FailureGroup) -> bool:
    """Return False if a loaded group has neither a time nor a build for a mute, which saves a query."""
    return bool(group.muted_until or group.muted_until_generation)


def has_mute(group: FailureGroup, now: datetime) -> bool:
    """Return True if a group, as it is stored, is muted for any source."""
    return FailureGroup.objects.filter(HasMute(now), pk=group.pk).exists()
