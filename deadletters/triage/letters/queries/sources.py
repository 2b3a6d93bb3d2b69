"""The sources by which pages and alert rules can be filtered."""

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _

from deadletters.base.filters import SOURCES, get_source_table
from deadletters.base.filters.fields import MAX_TEXT
from deadletters.base.filters.letters import OTHER_SOURCES
from deadletters.connectors.registry import get_connectors
from deadletters.models import GroupDelta, RemoteSource, SourceCount
from queues.masking.text import mask_text

MAX_SOURCES = 500
_NAMES = {table: name for name, table in SOURCES.items()}


def list_sources() -> list[str]:
    """Return the filter values of the connectors, the remote sources and every source that has had a letter."""
    stored = RemoteSource.objects.values_list("name", flat=True).union(
        SourceCount.objects.values("source_table"), GroupDelta.objects.values("source_table")
    )
    names = {get_filter_value(table) for table in (*get_connectors(), *stored[:MAX_SOURCES])}
    return sorted(names - {""})


def get_source_choices(current: str) -> list[tuple[str | None, str]]:
    """Return the choices for a `source` column. They include `current`, whose source may have been removed."""
    names = {get_source_table(name): name for name in sorted({*SOURCES, *list_sources()})}
    if current:
        names.setdefault(current, current)
    return [("", _("All sources")), *names.items()]


def get_filter_value(source_table: str) -> str:
    """Return the `source` parameter for a stored source, or "" if no filter selects it or its name has a secret."""
    if source_table in _NAMES:
        return _NAMES[source_table]
    is_usable = source_table == mask_text(source_table).strip()[:MAX_TEXT]
    return source_table if is_usable and source_table not in (*SOURCES, OTHER_SOURCES) else ""


def check_source(source: str) -> None:
    """Raise ValidationError unless a `source` parameter is empty or names a known source, with or without letters."""
    if not source or source in (*SOURCES, OTHER_SOURCES, *get_connectors()):
        return
    stored = (model.objects.filter(source_table=source).values("source_table") for model in (SourceCount, GroupDelta))
    known = RemoteSource.objects.filter(name=source).values("name").union(*stored, all=True)
    if mask_text(source) != source or not known.exists():  # The answer must not confirm a guess at a masked name.
        params = {"source": source, "sources": ", ".join(list_sources()[:20] or SOURCES)}
        raise ValidationError(_("Unknown source “%(source)s”. Try one of %(sources)s."), code="invalid", params=params)
