"""Find queued messages by what identifies them, for the search box in the header."""

from collections.abc import Sequence
from typing import NamedTuple

from django.db.models import Q

from deadletters.base.filters import parse_uuid
from deadletters.contents.payloads.identifiers import parse_search_term
from deadletters.triage.queues.queries import body_search
from deadletters.triage.queues.queries.messages import MessagePage, get_first_messages, get_queued, match_streams
from deadletters.triage.queues.queries.pauses import LANE_FIELDS
from queues.core.messages import find_stream_ids
from queues.core.sources import ALL_STREAMS, PERSPECTIVES
from queues.maintenance import stats
from queues.masking.text import mask_text
from queues.models import Source, StoredEvent


class Lookup(NamedTuple):
    """The matching messages of each queue that has any.

    Attributes:
        is_timed_out, unexamined: Not all headers were searched. See `body_search.Matches`.
        sources: The queues that have messages, whose payloads could be searched too.
    """

    pages: Sequence[MessagePage]
    is_timed_out: bool
    unexamined: int
    sources: Sequence[str]


def find_messages(text: str, limit: int) -> Lookup:
    """Find up to `limit` messages of each queue by ID, event ID, stream, lane, or an identifier in their headers."""
    sources = [source for source, depth in stats.get_depths().items() if depth]
    identifiers = parse_search_term(text)
    pages = []
    is_timed_out = False
    unexamined = 0
    for source in sources:
        # Pages would mask a stream or lane of this name, so a match must not confirm it.
        condition = _match_keys(source, text) if mask_text(text) == text else Q(pk__in=[])
        if identifiers and not get_queued(source).filter(pk=parse_uuid(text)).exists():
            matches = body_search.find_by_identifier(source, get_queued(source), identifiers, limit=limit + 1)
            condition |= Q(pk__in=matches.ids)
            is_timed_out |= matches.is_timed_out
            unexamined += matches.unexamined
        pages.append(get_first_messages(source, condition, limit))
    return Lookup([page for page in pages if page.rows], is_timed_out, unexamined, sources)


def _match_keys(source: str, text: str) -> Q:
    condition = match_streams(source, find_stream_ids(text)) | Q(**{LANE_FIELDS[Source(source)]: text})
    key = parse_uuid(text)
    if not key:
        return condition
    if source == PERSPECTIVES:
        event = StoredEvent.objects.filter(pk=key).only("stream_id").first()
        if event:
            condition |= Q(stream_id__in=[event.stream_id, ALL_STREAMS], event_id=key)
    return condition | Q(pk=key)
