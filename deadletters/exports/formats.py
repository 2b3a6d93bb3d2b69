"""Stream exported records as JSON Lines or CSV, and protect CSV cells against formula injection in spreadsheets."""

import csv
import io
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

from django.utils.translation import gettext as _

from deadletters.common.json_text import RawJSON, dump_json
from deadletters.common.text import escape_controls

# Matches each position at which a spreadsheet could see the start of a formula, such as the start of "=1+1", or the
# position after the semicolon in "a;=1+1". `_format_cell` inserts an apostrophe there.
#
# Depending on its locale, a spreadsheet splits cells at semicolons or tabs. It then ignores our quoting, so a formula
# can also start after one of those or after a line break. Some locales accept the full-width forms of =, +, - and @
# too. See https://owasp.org/www-community/attacks/CSV_Injection.
_FORMULA_START = re.compile(r'^(?=[\t\r])|(?:^|(?<=[;\t\r\n]))(?=[ "]*[=+\-@\uff1d\uff0b\uff0d\uff20])')


class ExportFormat(StrEnum):
    """The file format of a list export. The value is the file extension."""

    JSON_LINES = "jsonl"
    CSV = "csv"


class IncompleteExport(Exception):
    """An export would lack records that match its filter. `reasons` are sentences for the user."""

    def __init__(self, reasons: Iterable[str]) -> None:
        self.reasons = list(reasons)
        super().__init__(" ".join(self.reasons))


def check_complete(*, total: int, limit: int, caveats: Iterable[str], allow_incomplete: bool) -> list[str]:
    """Return the reasons why an export will lack records. Call this before the export is audited and sent.

    Args:
        total: The number of records that match the filter. The caller may stop counting at `limit` + 1.
        caveats: Sentences that say why else records may be missing.

    Raises:
        IncompleteExport: There is a reason, and the user has not accepted an incomplete file.
    """
    reasons = list(caveats)
    if total > limit:
        message = _("Only the first %(limit)s rows fit into a file. Narrow the filter to export the rest.")
        reasons.insert(0, message % {"limit": f"{limit:,}"})
    if reasons and not allow_incomplete:
        raise IncompleteExport(reasons)
    return reasons


def stream_csv(chunks: Iterable[Sequence[Mapping[str, Any]]], columns: Collection[str]) -> Iterator[str]:
    """Yield the text of a CSV file: a header, and the masked records of each chunk.

    Every row has the same columns, as PostgreSQL's COPY and RFC 4180 require, so nothing marks the end of the file. An
    exception makes the web server break off the response, and the browser then reports a failed download.
    """
    yield "\N{BYTE ORDER MARK}" + format_csv([columns])  # Without the mark, Excel does not read the file as UTF-8.
    for records in chunks:
        yield format_csv([record[column] for column in columns] for record in records)


def stream_json_lines(
    chunks: Iterable[Sequence[Mapping[str, Any]]],
    *,
    noun: str,
    description: str,
    started_at: datetime,
    total: int,
    caveats: Sequence[str],
) -> Iterator[str]:
    """Yield the text of a JSON Lines file: a header line, the masked records of each chunk, and a summary line.

    Args:
        noun: The plural name of the records, such as "letters".
        description: The masked description of the filter that selected the records.
        started_at: When the export was requested.
        total, caveats: An argument and the result of `check_complete`.
    """
    yield dump_json({"export": {"filter": description, "started_at": format_time(started_at), noun: total}}) + "\n"
    count = 0
    for records in chunks:
        yield "".join(dump_json(record) + "\n" for record in records)
        count += len(records)
    summary = f"{description}: {count:,} {noun} as of {started_at.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC."
    yield dump_json({"end": {noun: count, "summary": " ".join([summary, *caveats])}}) + "\n"


def format_csv(rows: Iterable[Iterable[Any]]) -> str:
    """Return rows as CSV text. Text that a spreadsheet could run as a formula is escaped with an apostrophe."""
    output = io.StringIO()
    csv.writer(output).writerows(map(_format_cell, row) for row in rows)
    return output.getvalue()


def _format_cell(value: Any) -> Any:
    if isinstance(value, RawJSON):
        value = value.text
    elif isinstance(value, list):
        value = "\n".join(value)
    return _FORMULA_START.sub("'", escape_controls(value)) if isinstance(value, str) else value


def format_time(timestamp: datetime | None) -> str | None:
    """Return an optional timestamp in ISO 8601 format, in UTC."""
    return None if timestamp is None else timestamp.astimezone(UTC).isoformat()
