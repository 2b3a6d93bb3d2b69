"""The newest letters of a group: what they are about, where they were to go, on which builds they died, and what became
of those that were recovered one by one. One statement, however many letters a group has.
"""

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple, overload
from uuid import UUID

from django.db import connection

from deadletters.letters.queries.rows import LIST_FIELDS, LetterRow
from deadletters.models import DeadLetter, DeadLetterSubject

SAMPLE_SIZE = 200
"""How many of a group's newest letters are looked at."""
MAX_FINGERPRINTS = 50
MAX_SUBJECTS = 20
"""Subjects of one letter that are read."""
SHOWN = 10
"""Values of a kind that are named."""


@dataclass(frozen=True, kw_only=True)
class Tally:
    """How many of the letters have a value."""

    value: str
    n: int


@dataclass(frozen=True, kw_only=True)
class SubjectTally:
    """How many of the letters are about a subject."""

    type: str
    id: str
    n: int


@dataclass(frozen=True, kw_only=True)
class Single:
    """A letter that a person sent by itself: what came of it, None = not known yet."""

    actor: str
    sent_at: datetime
    verdict: str | None


@dataclass(frozen=True, kw_only=True)
class RecentLetters:
    """The newest letters, newest first, and what they have in common, the most frequent first."""

    rows: Sequence[LetterRow]
    streams: Sequence[Tally]
    more_streams: int
    destinations: Sequence[Tally]
    builds: Sequence[Tally]
    subjects: Sequence[SubjectTally]
    singles: Sequence[Single]

    @property
    def sampled(self) -> int:
        return len(self.rows)

    @property
    def is_cut(self) -> bool:
        return self.sampled >= SAMPLE_SIZE

    @property
    def n_streams(self) -> int:
        return len(self.streams) + self.more_streams


class _Beside(NamedTuple):
    """What is counted of a letter; `about`: its subjects, `singles`: its deaths that a person answered, as JSON."""

    stream: str | None
    generation: str
    goes_to: str
    about: str | None
    about_n: int
    singles: str | None


_COLUMNS = [field.attname for field in DeadLetter._meta.concrete_fields if field.attname in LIST_FIELDS]
"""In the order in which a letter is made of them."""


class _Rows(Sequence[LetterRow]):
    """Rows that are made when they are asked for: a page lists a tenth of the letters that it counts."""

    def __init__(self, found: Sequence[tuple[Sequence[Any], _Beside, Sequence[Sequence[str]]]]) -> None:
        self.found = found

    def __len__(self) -> int:
        return len(self.found)

    @overload
    def __getitem__(self, at: int) -> LetterRow: ...
    @overload
    def __getitem__(self, at: slice) -> Sequence[LetterRow]: ...
    def __getitem__(self, at: int | slice) -> LetterRow | Sequence[LetterRow]:
        return _Rows(self.found[at]) if isinstance(at, slice) else _row(*self.found[at])


def _row(read: Sequence[Any], beside: _Beside, about: Sequence[Sequence[str]]) -> LetterRow:
    letter = DeadLetter.from_db(connection.alias, _COLUMNS, read[: len(_COLUMNS)])
    first = DeadLetterSubject(type=about[0][0], id=about[0][1]) if about else None
    return LetterRow(letter=letter, subject=first, more_subjects=max(beside.about_n - 1, 0))


_RECENT = """
SELECT {listed}, n.stream_id::text, n.generation, coalesce(nullif(n.perspective_name, ''), n.destination, ''),
       (SELECT jsonb_agg(jsonb_build_array(s.type, s.id) ORDER BY s.position)::text
          FROM (SELECT b.type, b.id, b.position FROM deadletters_subjects b
                 WHERE b.dead_letter_id = n.dead_letter_id ORDER BY b.position LIMIT %(subjects)s) s) AS about,
       (SELECT count(*) FROM deadletters_subjects b WHERE b.dead_letter_id = n.dead_letter_id) AS about_n,
       (SELECT jsonb_agg(jsonb_build_array(d.recovery_actor, d.recovery_sent_at, d.verdict))::text
          FROM (SELECT e.recovery_actor, e.recovery_sent_at, e.verdict FROM deadletters_occurrences e
                 WHERE e.dead_letter_id = n.dead_letter_id AND e.recovery_sent_at IS NOT NULL
                   AND e.recovery_item_id IS NULL ORDER BY e.number DESC LIMIT 5) d) AS singles
  FROM (SELECT l.*
          FROM (SELECT f.fingerprint, f.version FROM deadletters_group_fingerprints f WHERE f.group_id = %(group)s
                 ORDER BY f.version DESC, f.fingerprint LIMIT %(fingerprints)s) f
         CROSS JOIN LATERAL (
               SELECT {columns}, b.stream_id, b.generation FROM wh_dead_letters b
                WHERE b.error_fingerprint = f.fingerprint AND b.error_fingerprint_version = f.version
                  AND b.superseded_by IS NULL
                ORDER BY b.dead_lettered_at DESC, b.dead_letter_id DESC LIMIT %(sample)s) l
         ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT %(sample)s) n
 ORDER BY n.dead_lettered_at DESC, n.dead_letter_id DESC
""".format(  # noqa: S608 - our own columns
    listed=", ".join(f"n.{column}" for column in _COLUMNS),
    columns=", ".join(f"b.{column}" for column in _COLUMNS),
)


def get_recent_letters(group_id: UUID) -> RecentLetters:
    """Return the newest letters of a group."""
    limits = {"subjects": MAX_SUBJECTS, "fingerprints": MAX_FINGERPRINTS, "sample": SAMPLE_SIZE}
    with connection.cursor() as cursor:
        cursor.execute(_RECENT, {"group": group_id, **limits})
        read = cursor.fetchall()
    found = [_Beside(*row[len(_COLUMNS) :]) for row in read]
    about = [json.loads(each.about) if each.about else [] for each in found]
    streams = Counter(each.stream for each in found if each.stream)
    return RecentLetters(
        rows=_Rows(list(zip(read, found, about, strict=True))),
        streams=_most(streams),
        more_streams=max(len(streams) - SHOWN, 0),
        destinations=_most(Counter(each.goes_to for each in found if each.goes_to)),
        builds=_most(Counter(each.generation for each in found if each.generation)),
        subjects=_subjects(about),
        singles=[single for each in found if each.singles for single in _singles(each.singles)],
    )


def _most(counted: Counter[str]) -> Sequence[Tally]:
    return [Tally(value=value, n=n) for value, n in counted.most_common(SHOWN)]


def _subjects(about: Iterable[Sequence[Sequence[str]]]) -> Sequence[SubjectTally]:
    counted = Counter(pair for found in about for pair in dict.fromkeys(map(tuple, found)))
    return [SubjectTally(type=kind, id=identity, n=n) for (kind, identity), n in counted.most_common(SHOWN)]


def _singles(text: str) -> Sequence[Single]:
    return [
        Single(actor=actor or "", sent_at=datetime.fromisoformat(sent_at), verdict=verdict)
        for actor, sent_at, verdict in json.loads(text)
    ]
