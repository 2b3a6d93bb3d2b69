"""Which of our queues the dashboard shows. A team that only imports dead letters has no use for them."""

from collections.abc import Sequence

from django.db.models import Q
from django.db.models.functions import Now

from deadletters.base.display.sections import load_section
from queues.conf import conf
from queues.core.registry import registry
from queues.core.sources import SOURCES
from queues.models import Source, SourcePause
from queues.store.counters import get_counters


def list_shown_queues() -> Sequence[str]:
    """Return all of `SOURCES` if the team uses any, and otherwise those that are paused or have a message now.

    Recoveries and alerts pass through the outbox, so its past messages are no sign of use. Nothing is hidden if the
    database does not answer.
    """
    if registry.types() or registry.projections() or conf().routes:
        return SOURCES
    section = load_section("queues in use", _list_active_queues)
    return SOURCES if section.value is None else section.value


def _list_active_queues() -> Sequence[str]:
    counters = get_counters()
    if any(counters[source].sent for source in SOURCES if source != Source.OUTBOX):
        return SOURCES  # The handlers are in another project.
    paused = set(SourcePause.objects.filter(Q(until=None) | Q(until__gt=Now())).values_list("source", flat=True))
    return [source for source in SOURCES if counters[source].depth or source in paused]
