"""Build the `ErasureReport` that tells a user what an erasure will delete or has deleted, and what it keeps.

Each `Kept` entry of a report explains one kind of remaining data. There are three sources of entries: the subject's
letters that cannot be deleted (`list_kept_letters`), other rows that still mention the ID (`list_kept_rows`), and
places outside the database (`list_unreachable`). A report never contains the subject's ID.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from django.contrib.postgres.aggregates import ArrayAgg
from django.db.models import Case, Count, Exists, Func, OuterRef, Q, QuerySet, Value, When
from django.db.models.functions import Left
from django.utils.translation import gettext_lazy as _

from deadletters.common.failures.failure import DEFAULT_LIMITS
from deadletters.erasure.examples import Example
from deadletters.erasure.mentions import Mentions
from deadletters.erasure.steps import (
    BARE_PREFIX,
    LETTER_TABLES,
    MASKED_LETTERS,
    MAX_BARE_ROWS,
    MAX_LISTED_LETTERS,
    list_searched_models,
)
from deadletters.exports.released import RELEASED
from deadletters.exports.shapes import Choice, Dict, Id, Integer, List, Nested, Shape, Text
from deadletters.letters.queries.released import ReleasedMessages, find_released_messages
from deadletters.models import (
    AuditText,
    DeadLetter,
    DeadLetterSubject,
    Erasure,
    FailureGroup,
    LegalHold,
    Note,
    OperatorAction,
    RecoveryRun,
    RecoveryStatus,
    SavedView,
)
from deadletters.models.activity import NAME_PREFIX
from deadletters.models.subjects import RULE_POSITION
from deadletters.subjects.holds import IS_LEGALLY_HELD, IS_POSSIBLY_HELD, LACKS_SUBJECTS, count_masked_letters
from deadletters.subjects.queries import list_stored_ids
from queues.masking.text import mask_subject, mask_text
from queues.models import DeliveryLogEntry, Stream, StreamBlock

MAX_OTHER_SUBJECTS = 20

COPY_LABELS = {
    "groups": _("Group samples"),
    "merged_groups": _("Samples of merged groups"),
    "notes": _("Mentions in other notes"),
    "latest_notes": _("Latest notes of other letters"),
    "runs": _("Recovery runs"),
    "saved_views": _("Saved views"),
    "lifted_holds": _("Lifted legal holds"),
    "delivery_log": _("Errors in the delivery log"),
    "queued_alerts": _("Queued alerts"),
    "failed_alerts": _("Dead-lettered alerts"),
    "api_responses": _("Stored API responses"),
    "audit_texts": _("Comments and values in the audit log"),
    "connectors": _("Errors of connectors"),
    "other_texts": _("Other errors and comments"),
}
"""The label of each count in `Erasure.erased`, other than the count of letters."""

KEPT_LETTERS = {
    "recovering": _("Letters that are being recovered. Erase again when the recovery has ended."),
    "legal_hold": _("Letters under a legal hold. Erase again when the hold has been lifted."),
    "rules_pending": _("Letters that a legal hold may cover. Erase again when their subjects and groups are known."),
    "shared": _(
        "Unresolved letters that also have another subject of this type. The erasure holds them. Edit and recover them,"
        " or give them up, and then erase again."
    ),
    "blocks_stream": _("Letters that block a stream. Erase again and choose to unblock the streams."),
    "purgeable": _("Letters that arrived or became erasable during the erasure. Erase again."),
}
"""The explanation for each code that `classify` gives to a letter."""
KEPT_ROWS: Mapping[str, tuple[Any, Sequence[str]]] = {
    "other_letters": (_("Other letters that mention the ID without having the subject. Review them."), LETTER_TABLES),
    "queued_messages": (
        _("Queued messages, which an erasure never changes. Erase again when they have left their queues."),
        ("wh_inbox", "wh_outbox", "wh_perspective_events", "wh_streams", "wh_arrivals", "queues_stream_blocks"),
    ),
    "events": (
        _("Stored events and their streams, which belong to your application."),
        ("wh_event_store", "wh_perspective_cursors", "queues_dead_events"),
    ),
    "message_ids": (
        _("Message IDs that equal the ID. They are kept until they expire, so that duplicates are recognised."),
        ("wh_message_deduplication", "deadletters_message_successes"),
    ),
    "audit_log": (
        _("Audit entries from older versions, or about letters under a legal hold."),
        ("deadletters_operator_actions", "deadletters_audit_texts"),
    ),
    "legal_holds": (_("Legal holds that are still in force."), ("deadletters_legal_holds",)),
    "subjects": (
        _("Counts of subjects that have this ID and still have letters."),
        ("deadletters_subject_counts", "deadletters_subject_deltas"),
    ),
    "rules": (
        _("Policies, rules and pauses that would match other messages if the ID were erased. Edit them."),
        ("deadletters_recovery_policies", "deadletters_alert_rules", "deadletters_subject_rules", "queues_pauses"),
    ),
}
"""Why rows can still mention the ID, as `{code: (explanation, tables)}`. Other tables get `OTHER_ROWS`."""
OTHER_ROWS = _("%(records)s that belong to a kept letter, a legal hold or another subject.")
RECORD_LABELS = {
    Note._meta.db_table: _("Notes"),
    FailureGroup._meta.db_table: _("Failure groups"),
    RecoveryRun._meta.db_table: _("Recovery runs"),
    SavedView._meta.db_table: _("Saved views"),
    DeliveryLogEntry._meta.db_table: _("Entries of the delivery log"),
}
"""The `records` of `OTHER_ROWS`, by table. The remaining tables are reported together."""
NOT_SEARCHED = _(
    "Other letters, queued messages, events and audit entries may mention the ID. They were not searched, because that"
    " needs the reveal permission for every source."
)
MASKED_SUBJECTS = _(
    "Letters whose subjects are masked or not known yet. They were not searched, because that needs the reveal"
    " permission for every source."
)
UNREAD_SUBJECTS = _("Letters with masked subjects. There are too many to preview, but the erasure searches them.")
MISSING_SUBJECTS = _("Letters that named too many subjects to store. The missing ones were not searched. Review them.")
BARE_ID = _("%(records)s that have the ID without the subject's type, where it may mean something else. Review them.")
BARE_LIMIT = _("There may be more, because counting stops at %(limit)s.")
BARE_LABELS = {
    **RECORD_LABELS,
    **dict.fromkeys(LETTER_TABLES, _("Other letters")),
    **dict.fromkeys([AuditText._meta.db_table, OperatorAction._meta.db_table], _("Audit entries")),
    LegalHold._meta.db_table: _("Legal holds"),
}
SHORT_ID = _(
    "The ID could be an ordinary word or number. Without the subject's type, it is erased only from searches and from"
    " texts that belong to the subject alone."
)
ARCHIVES = _("Retention archives, which may contain the subject. Restoring them leaves its letters out.")
ELSEWHERE = {
    "exports": _("Exports, downloads, log files and notifications that were already sent."),
    "backups": _("Database backups, replicas and detached partitions of the delivery log."),
    "spools": _("Running tasks, and the spools of workers that have not reported their failures yet."),
    "brokers": _("Messages in brokers and in other connected systems."),
}

_EXAMPLE = Shape("Example", label=Text(), url=Text(help_text="The path of a page that shows the record, or empty."))
_KEPT = Shape(
    "Kept",
    code=Text(),
    count=Integer(null=True, help_text="Null if it is unknown."),
    tables=List(Text()),
    letters=List(Id(), help_text="The first few of the letters."),
    examples=List(Nested(_EXAMPLE), help_text="The first few of the other records that have the ID without its type."),
    explanation=Text("reason"),
)
_OTHER_SUBJECT = Shape("OtherSubject", type=Text(), id=Text(), letters=Integer())
ERASURE = Shape(
    "Erasure",
    state=Choice(["preview", "running", "finished"]),
    letters=Integer(help_text="The letters that will be erased, or have been so far."),
    remaining_letters=Integer(help_text="The subject's letters that will be kept, or are still stored."),
    copies=Dict(Integer(), help_text="The erased copies. Empty without the reveal permission."),
    kept=List(Nested(_KEPT), help_text="Empty while the erasure is running."),
    other_subjects=List(Nested(_OTHER_SUBJECT), help_text="In a preview, up to 20 subjects that lose the letters too."),
    released=Nested(RELEASED, null=True, help_text="In a preview, the messages that `unblock_streams` lets run."),
)
"""The JSON representation of an `ErasureReport`, and its API schema."""


@dataclass(frozen=True, kw_only=True)
class Kept:
    """One kind of data that an erasure does not remove.

    Attributes:
        code: Identifies the kind, such as "legal_hold" or "backups".
        reason: The explanation for the user.
        count: The number of letters or rows, or None if it is unknown.
        tables: The tables that contain the data.
        letters: The ids of the first few affected letters.
        examples: The first few affected rows that no letter's page shows.
    """

    code: str
    reason: str
    count: int | None = None
    tables: Sequence[str] = ()
    letters: Sequence[str] = ()
    examples: Sequence[Example] = ()


@dataclass(frozen=True, kw_only=True)
class ErasureReport:
    """The preview, progress or result of an erasure. The API schema `ERASURE` above describes the attributes."""

    state: str
    letters: int
    remaining_letters: int
    copies: Mapping[str, int] = field(default_factory=dict)
    kept: Sequence[Kept] = ()
    other_subjects: Sequence[Mapping[str, Any]] = ()
    released: ReleasedMessages | None = None

    @property
    def labelled_copies(self) -> list[tuple[Any, int]]:
        return [(label, self.copies[name]) for name, label in COPY_LABELS.items() if name in self.copies]

    @property
    def has_unsearched(self) -> bool:
        """True if some letters that could have the subject were not searched."""
        return any(kept.code in ("masked_subjects", "missing_subjects") for kept in self.kept)

    def as_json(self) -> dict[str, Any]:
        return ERASURE.serialize(self)


def classify(letters: QuerySet[DeadLetter], is_shared: Q | None = None, *, unblock_streams: bool) -> QuerySet[Any]:
    """Annotate each letter with a `code`: "purgeable" if it can be deleted, or else the reason why it is kept.

    The codes are the keys of `KEPT_LETTERS`. They predict what `purge_letters` would do with each letter. An erasure
    also keeps the letters that match `is_shared`.
    """
    rules = [When(recovery_status=RecoveryStatus.RECOVERING, then=Value("recovering"))]
    if LegalHold.objects.filter(lifted_at=None).exists():
        rules.append(When(IS_LEGALLY_HELD, then=Value("legal_hold")))
        rules.append(When(IS_POSSIBLY_HELD, then=Value("rules_pending")))
    if is_shared is not None:
        rules.append(When(is_shared, then=Value("shared")))
    if not unblock_streams:
        # A letter blocks a stream if it has a `StreamBlock`, or if the stream names it in `held_by`. The stream's later
        # messages then wait for the letter.
        blocks = Q(Exists(StreamBlock.objects.filter(pk=OuterRef("pk"))))
        blocks |= Q(pk__in=Stream.objects.filter(held_by__isnull=False).values("held_by"))
        rules.append(When(blocks, then=Value("blocks_stream")))
    return letters.annotate(code=Case(*rules, default=Value("purgeable")))


def list_kept_letters(letters: QuerySet[Any]) -> list[Kept]:
    """Return one `Kept` entry for each reason why letters remain, such as "legal_hold".

    `letters` must be annotated by `classify`. The letters that could be deleted get an entry too, coded "purgeable".
    """
    first_ids = Func(ArrayAgg("pk"), template=f"(%(expressions)s)[1:{MAX_LISTED_LETTERS}]")
    _reason, count_tables = KEPT_ROWS["subjects"]
    tables = (*LETTER_TABLES, *count_tables)
    return [
        Kept(code=code, reason=str(KEPT_LETTERS[code]), count=count, tables=tables, letters=list(map(str, ids)))
        for code, count, ids in letters.values_list("code").annotate(Count("pk"), ids=first_ids).order_by("code")
    ]


def list_other_subjects(letters: QuerySet[Any], mentions: Mentions) -> list[dict[str, Any]]:
    """List the other subjects that would lose letters in this erasure, as dicts with "type", "id" and "letters".

    For example, erasing a customer also deletes letters about their orders. `letters` must be annotated by `classify`.
    Subjects of the same type as the erased subject come first.
    """
    # "rules_pending" and "blocks_stream" letters are counted too, although the erasure may keep them.
    erasable = letters.exclude(code__in=["recovering", "legal_hold", "shared"])
    links = DeadLetterSubject.objects.filter(dead_letter__in=erasable.values("pk"))
    stored_ids = list_stored_ids(mentions.id)
    links = links.exclude(Q(id__in=stored_ids) | Q(secret_id__in=stored_ids), type=mentions.type)
    counts = links.values_list("type", "id").annotate(n=Count("*"))
    counts = counts.order_by(Case(When(type=mentions.type, then=0), default=1), "-n", "type")
    return [
        {"type": mask_text(subject_type), "id": mentions.redact(mask_subject(subject_type, subject_id)), "letters": n}
        for subject_type, subject_id, n in counts[:MAX_OTHER_SUBJECTS]
    ]


def find_released(letters: QuerySet[DeadLetter], is_shared: Q, mentions: Mentions) -> ReleasedMessages | None:
    """Return the queued messages that would run if the erasure deleted these letters and unblocked their streams.

    A report must not show the subject's ID, so a stream whose UUID equals that ID is not listed.
    """
    released = find_released_messages(classify(letters, is_shared, unblock_streams=True).filter(code="purgeable"))
    if released is None:
        return None
    streams = [stream for stream in released.streams if mentions.id.lower() != str(stream.stream_id)]
    return replace(released, streams=streams)


def list_kept_rows(erasure: Erasure) -> Iterator[Kept]:
    """Yield `Kept` entries for the rows in which the erasure's final search still found the subject's ID.

    That search is skipped if the user lacks the reveal permission. A single "not_searched" entry then says so.
    """
    # `{table: {"count": number of rows, "letters": first letter ids}}`. Each table is removed as it is reported.
    mentions = {
        name: row for name, row in erasure.mentions.items() if not name.startswith((MASKED_LETTERS, BARE_PREFIX))
    }
    if not erasure.can_reveal:
        tables = [model._meta.db_table for model in list_searched_models()]
        yield Kept(code="not_searched", reason=str(NOT_SEARCHED), tables=tables)
        return
    for code, (reason, known_tables) in KEPT_ROWS.items():
        if rows := {table: mentions.pop(table) for table in known_tables if table in mentions}:
            counts = [row["count"] for row in rows.values()]
            letters = sorted({letter_id for row in rows.values() for letter_id in row["letters"]})
            # One letter can mention the ID in several tables, so a sum would count it more than once.
            count = max(*counts, len(letters)) if code == "other_letters" else sum(counts)
            yield Kept(code=code, reason=str(reason), count=count, tables=[*rows], letters=letters[:MAX_LISTED_LETTERS])
    tables_by_label = defaultdict(list)
    for table in mentions:  # The tables that `KEPT_ROWS` does not list.
        tables_by_label[str(RECORD_LABELS.get(table, _("Other records")))].append(table)
    for label, tables in tables_by_label.items():
        count = sum(mentions[table]["count"] for table in tables)
        yield Kept(code="other_rows", reason=OTHER_ROWS % {"records": label}, count=count, tables=tables)


def list_bare_rows(erasure: Erasure) -> Iterator[Kept]:
    """Yield a `Kept` entry for each kind of row in which the erasure has found only the bare ID."""
    rows_by_label: defaultdict[str, dict[str, Any]] = defaultdict(dict)
    for name, row in sorted(erasure.mentions.items()):
        if name.startswith(BARE_PREFIX):
            table = name.removeprefix(BARE_PREFIX)
            rows_by_label[str(BARE_LABELS.get(table, _("Other records")))][table] = row
    for label, rows in rows_by_label.items():
        counts = [row["count"] for row in rows.values()]
        letters = sorted({letter_id for row in rows.values() for letter_id in row["letters"]})[:MAX_LISTED_LETTERS]
        examples = [Example(*example) for row in rows.values() for example in row.get("examples", ())]
        reason = BARE_ID % {"records": label}
        if max(counts) >= MAX_BARE_ROWS:
            reason = f"{reason} {BARE_LIMIT % {'limit': f'{MAX_BARE_ROWS:,}'}}"
        yield Kept(
            code="notes" if Note._meta.db_table in rows else "bare_id",
            reason=reason,
            # One letter can have the ID in several tables.
            count=max(*counts, len(letters)) if rows.keys() <= set(LETTER_TABLES) else sum(counts),
            tables=[*rows],
            letters=letters,
            examples=examples[: MAX_LISTED_LETTERS - len(letters)],
        )


def list_unsearched(subject_type: str, *, can_reveal: bool) -> Iterator[Kept]:
    """Yield `Kept` entries for the letters that could have the subject, but that the erasure cannot search."""
    if not can_reveal and (count := count_masked_letters(subject_type)):
        yield Kept(code="masked_subjects", reason=str(MASKED_SUBJECTS), count=count, tables=LETTER_TABLES)
    # Only a letter with the most subjects that a failure can store needs the slower test.
    last_links = DeadLetterSubject.objects.filter(position__range=(DEFAULT_LIMITS.subjects, RULE_POSITION - 1))
    lacking = DeadLetter.objects.filter(LACKS_SUBJECTS, pk__in=last_links.values("dead_letter")).order_by("pk")
    if count := lacking.count():
        letters = list(map(str, lacking.values_list("pk", flat=True)[:MAX_LISTED_LETTERS]))
        reason = str(MISSING_SUBJECTS)
        yield Kept(code="missing_subjects", reason=reason, count=count, tables=LETTER_TABLES, letters=letters)


def list_unreachable(*, is_distinctive: bool) -> Iterator[Kept]:
    """Yield `Kept` entries for the data that an erasure cannot change, such as archives, backups and exports.

    If the ID is not distinctive (such as 42), the first entry warns that some mentions of it are not recognized.
    """
    if not is_distinctive:
        yield Kept(code="short_id", reason=str(SHORT_ID))
    # Count the archives that retention has recorded in the audit log. Only a prefix of `action` is indexed.
    entries: QuerySet[Any] = OperatorAction.objects.alias(prefix=Left("action", NAME_PREFIX))
    entries = entries.filter(prefix="retention")
    archive_count = entries.filter(after__has_key="archive").count()
    yield Kept(code="archives", reason=str(ARCHIVES), count=archive_count or None)
    for code, reason in ELSEWHERE.items():
        yield Kept(code=code, reason=str(reason))
