"""List filters, shared by the dashboard, the command line and recovery runs.

A filter is an immutable value that `ListFilter.parse()` builds from query parameters, using a Django form.

To add a filter parameter, for example to the list of dead letters:

1. Declare it on the filter class, here `LetterFilter` in `letters.py`:

       region: str = term(TextField(label=_("Region"), help_text=_("Region that sent the message")))

   That provides the URL parameter, validation, the filter chip and, for dead letters, the `region:` search key and
   the `--region` command-line option. The field classes are in `fields.py`.
2. Apply `filters.region` to the queryset, here in `deadletters/letters/queries/`.

To add a list, subclass `ListFilter`, choose a cursor from `pagination.py` and return a `CursorPage` from the query.
"""

from deadletters.filters.audit import AuditFilter
from deadletters.filters.base import SIZES, Chip, ListFilter
from deadletters.filters.fields import MAX_TEXT, UNASSIGNED, parse_uuid
from deadletters.filters.groups import GROUP_SORTS, GROUP_STATES, GROUPED_BY, TYPE_SORTS, GroupFilter
from deadletters.filters.letters import (
    CAUSES,
    DISPOSITIONS,
    OTHER_SOURCES,
    SOURCES,
    STATUSES,
    LetterFilter,
    SingleSourceField,
    get_source_table,
    reason_name,
)
from deadletters.filters.messages import (
    MESSAGE_STATES,
    InboxFilter,
    MessageFilter,
    OutboxFilter,
    PerspectiveFilter,
    StreamFilter,
)
from deadletters.filters.pagination import CountCursor, Cursor, CursorPage, ItemCursor, NumberedCursor, StreamCursor
from deadletters.filters.runs import ITEM_STATES, RUN_STATES, ItemFilter, RunFilter
from deadletters.filters.search import MAX_SEARCH, format_search, parse_search
from deadletters.filters.subjects import SubjectFilter

__all__ = [
    "CAUSES",
    "DISPOSITIONS",
    "GROUPED_BY",
    "GROUP_SORTS",
    "GROUP_STATES",
    "ITEM_STATES",
    "MAX_SEARCH",
    "MAX_TEXT",
    "MESSAGE_STATES",
    "OTHER_SOURCES",
    "RUN_STATES",
    "SIZES",
    "SOURCES",
    "STATUSES",
    "TYPE_SORTS",
    "UNASSIGNED",
    "AuditFilter",
    "Chip",
    "CountCursor",
    "Cursor",
    "CursorPage",
    "GroupFilter",
    "InboxFilter",
    "ItemCursor",
    "ItemFilter",
    "LetterFilter",
    "ListFilter",
    "MessageFilter",
    "NumberedCursor",
    "OutboxFilter",
    "PerspectiveFilter",
    "RunFilter",
    "SingleSourceField",
    "StreamCursor",
    "StreamFilter",
    "SubjectFilter",
    "format_search",
    "get_source_table",
    "parse_search",
    "parse_uuid",
    "reason_name",
]
