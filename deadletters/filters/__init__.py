"""The filters of the lists: read from a query string, said back in words and as a query string."""

from deadletters.filters.audit import TARGETS, ActionFilter
from deadletters.filters.base import MAX_TEXT, NOBODY, SIZES
from deadletters.filters.groups import GROUP_SORTS, GROUP_STATES, GROUPED_BY, TALLY_SORTS, GroupFilter
from deadletters.filters.letters import (
    AGAIN,
    CAUSES,
    DISPOSITIONS,
    OTHER_SOURCES,
    SOURCES,
    STATUSES,
    LetterFilter,
    reason_name,
)
from deadletters.filters.messages import (
    LIVE_STATES,
    InboxFilter,
    LiveFilter,
    OutboxFilter,
    PerspectiveFilter,
    StreamFilter,
)
from deadletters.filters.pagination import CountCursor, Cursor, NumberedCursor, PlaceCursor, StreamCursor
from deadletters.filters.runs import ITEM_STATES, RUN_KINDS, RUN_STATES, ItemFilter, RunFilter
from deadletters.filters.search import MAX_SEARCH, read_search, write_search
from deadletters.filters.subjects import SubjectFilter

__all__ = [
    "AGAIN",
    "CAUSES",
    "DISPOSITIONS",
    "GROUPED_BY",
    "GROUP_SORTS",
    "GROUP_STATES",
    "ITEM_STATES",
    "LIVE_STATES",
    "MAX_SEARCH",
    "MAX_TEXT",
    "NOBODY",
    "OTHER_SOURCES",
    "RUN_KINDS",
    "RUN_STATES",
    "SIZES",
    "SOURCES",
    "STATUSES",
    "TALLY_SORTS",
    "TARGETS",
    "ActionFilter",
    "CountCursor",
    "Cursor",
    "GroupFilter",
    "InboxFilter",
    "ItemFilter",
    "LetterFilter",
    "LiveFilter",
    "NumberedCursor",
    "OutboxFilter",
    "PerspectiveFilter",
    "PlaceCursor",
    "RunFilter",
    "StreamCursor",
    "StreamFilter",
    "SubjectFilter",
    "read_search",
    "reason_name",
    "write_search",
]
