"""Store the masked text that queries need: for letters, groups and subjects.

Each row records the `rules_version` with which it was masked, and readers ignore rows of any other version. The
triggers in `search.sql` reset a row when its original changes, so this also covers plain SQL. Periodic work then
masks the row, so masking never delays a move.
"""

import re
import time
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from hashlib import blake2b
from string import ascii_uppercase
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import BooleanField, Exists, Func, Q, QuerySet, Subquery, TextField, Value
from django.db.models.functions import Coalesce, Now
from django.db.models.lookups import Exact

from deadletters.common.text import escape_controls, make_storable
from deadletters.contents.errors.error_lines import MAX_LINE_LENGTH, mask_error_line, mask_other_error_lines
from deadletters.contents.payloads.attributes import ROOTS, extract_attributes
from deadletters.contents.payloads.identifiers import find_identifiers
from deadletters.contents.payloads.letters import get_view_version, mask_letter, read_letters
from deadletters.contents.payloads.page_errors import index_errors
from deadletters.models import DeadLetter, FailureGroup, IndexVersion, LetterSearchEntry, SubjectCount
from deadletters.models.search import OUTDATED, PENDING
from deadletters.triage.letters import descriptions
from deadletters.triage.letters.backlogs import find_newest_work
from deadletters.triage.letters.tasks import describe_task
from queues.logs import get_logger
from queues.masking.text import MASK, mask_and_truncate, mask_subject

log = get_logger(__name__)

BATCH_SIZE = 500
MAX_INDEXED_LENGTH = 1_000
"""Characters that are searchable in each error line, message type, subject ID and field of a group."""
TAKEOVER_DELAY = timedelta(minutes=5)
"""How long newer rules must have been unused before a worker with older rules rebuilds rows, as after a rollback."""

_MODELS: Sequence[Any] = (LetterSearchEntry, FailureGroup, SubjectCount)
_ENTRY_FIELDS = (
    "rules_version",
    "error_line",
    "has_secrets",
    "errors",
    "text",
    "payload",
    "hidden_reason",
    "attributes",
    "is_incomplete",
    "has_unnamed_arguments",
)
_HAS_UNNAMED_ARGUMENTS = Func(
    "metadata", "origin", "envelope", function="deadletters_has_unnamed_arguments", output_field=BooleanField()
)
_GROUP_FIELDS = ("title", "pattern", "location", "message_type", "sample_message", "ticket")
_COMBINING_MARKS = re.compile(r"([^\w\x00-\x7f]{30})")
"""Matches within any long run of combining marks, which would take quadratic time to normalize as a whole."""

_PENDING_SQL = """
SELECT e.dead_letter_id FROM deadletters_search_entries e
 WHERE e.dead_letter_id = l.dead_letter_id AND e.rules_version || '' = ''
"""
"""The concatenation keeps the planner from the index of versions, which has the whole backlog."""


def fold(text: str) -> str:
    """Return the form in which text is stored and searched: escaped as on a page, and without case."""
    parts = _COMBINING_MARKS.split(escape_controls(text).casefold())
    return "".join(unicodedata.normalize("NFC", part) for part in parts)


def encode_identifier(identifier: str) -> str:
    """Return the word that stands for a normalized identifier in an entry's text: a hash of 12 capital letters.

    Folded text has no capitals, so only the whole identifier matches, and "404" does not find every 130th trace ID.
    The word also adds fewer and rarer trigrams to the index than hexadecimal digits would.
    """
    return "".join(ascii_uppercase[byte % 26] for byte in blake2b(identifier.encode(), digest_size=12).digest())


def get_current_entries() -> QuerySet[LetterSearchEntry]:
    """Return the entries that may be used."""
    return LetterSearchEntry.objects.filter(rules_version=get_view_version())


def get_stale(model: Any) -> QuerySet[Any]:
    """Return the rows of `LetterSearchEntry`, `FailureGroup` or `SubjectCount` that must not be used."""
    version = get_view_version()
    rows: QuerySet[Any] = model.objects.filter(Q(rules_version__lt=version) | Q(rules_version__gt=version))
    return rows


def has_stale_rows(*models: Any) -> bool:
    """Return True if a row of these models, or by default of any, is waiting to be masked."""
    return any(model.objects.filter(is_waiting(model)).exists() for model in models or _MODELS)


def is_waiting(*models: Any) -> Q:
    """Return the condition of `has_stale_rows`. It reads only the two ends of an index, whatever the statistics say."""
    version = Value(get_view_version())
    condition = Q()
    for model in models or _MODELS:
        for order in ("rules_version", "-rules_version"):
            first_version = Subquery(model.objects.order_by(order).values("rules_version")[:1])
            condition |= ~Q(Exact(Coalesce(first_version, version, output_field=TextField()), version))
        if model is FailureGroup:
            condition |= Q(Exists(FailureGroup.objects.filter(search_text=None)))
    return condition


def update_index(seconds: float = 60) -> int:
    """Mask stale rows for about `seconds`, and return their number. New and changed rows come before a rebuild.

    Locked rows are left for a later call.
    """
    deadline = time.monotonic() + seconds
    steps = ((FailureGroup, _index_groups), (SubjectCount, _index_subjects), (LetterSearchEntry, _index_fairly))
    may_rebuild = _register_version()
    total = 0
    while True:
        total_before = total
        for position, (model, index_rows) in enumerate(steps):
            if keys := _find_batch(model, may_rebuild=may_rebuild):
                # Each kind of row has a share of the time, so that a backlog of one does not keep the others waiting.
                now = time.monotonic()
                steps_left = len(steps) - position
                total += index_rows(keys, now + (deadline - now) / steps_left)
        if total == total_before or time.monotonic() >= deadline:
            return total


def index_samples(group_ids: Sequence[UUID], deadline: float) -> int:
    """Index the stale samples of untitled groups in this order, until the monotonic deadline. Return their number.

    The groups are described in the same pass, so that each error is masked once.
    """
    samples = dict(FailureGroup.objects.filter(pk__in=group_ids, title="").values_list("pk", "sample_letter_id"))
    stale_ids = set(get_stale(LetterSearchEntry).filter(pk__in=samples.values()).values_list("pk", flat=True))
    ordered_sample_ids = [samples.get(group_id) for group_id in group_ids]
    letter_ids = [sample_id for sample_id in ordered_sample_ids if sample_id and sample_id in stale_ids]
    return _index_letters(letter_ids, deadline, smallest_first=False) if letter_ids else 0


def clear_index() -> None:
    """Mark every row as stale, and give this process's rules precedence over any others."""
    IndexVersion.objects.filter(rules_version=get_view_version()).delete()
    _register_version()
    for model in _MODELS:
        key = _get_key_field(model)
        remaining = all_keys = model.objects.order_by(key).values_list(key, flat=True)
        # Short transactions keep moves and roll-ups from waiting for these row locks.
        while keys := list(remaining[:BATCH_SIZE]):
            model.objects.filter(**{f"{key}__in": keys}).exclude(rules_version=PENDING).update(rules_version=OUTDATED)
            if model is LetterSearchEntry:
                model.objects.filter(pk__in=keys).exclude(subjects_version="").update(subjects_version=OUTDATED)
            remaining = all_keys.filter(**{f"{key}__gt": keys[-1]})


def build_entries(
    letter_ids: Sequence[UUID],
    deadline: float,
    groups: Mapping[UUID | None, FailureGroup] | None = None,
    *,
    smallest_first: bool = True,
) -> Iterator[LetterSearchEntry]:
    """Yield unsaved entries for the letters that still exist: at least one, and more until the monotonic deadline.

    Also describes `groups`, given by the ID of their sample, which saves masking and parsing its error again.
    """
    for letter_id, letter in read_letters(letter_ids, smallest_first=smallest_first):
        try:
            if isinstance(letter, Exception):
                entry = _build_hidden_entry(letter_id, letter)
            else:
                group = groups.get(letter_id) if groups else None
                entry = _build_entry(letter, group)
        except Exception as error:
            entry = _build_hidden_entry(letter_id, error)
        yield entry
        if time.monotonic() >= deadline:
            return


def _find_batch(model: Any, *, may_rebuild: bool) -> list[Any]:
    """Return the keys of new and changed rows, followed by those that other rules have masked."""
    # The ordering makes the planner use the index, even while its statistics say that most rows are stale.
    rows = model.objects.order_by("-rules_version").values_list(_get_key_field(model), flat=True)
    if model is FailureGroup:
        pending = rows.filter(search_text=None).order_by()
    else:
        pending = rows.filter(rules_version__lte=PENDING)
    keys = list(pending[:BATCH_SIZE])
    if may_rebuild:
        keys += rows.filter(rules_version__gt=get_view_version())[: BATCH_SIZE - len(keys)]
        keys += rows.filter(rules_version__lt=get_view_version())[: BATCH_SIZE - len(keys)]
    return list(dict.fromkeys(keys))


def _get_key_field(model: Any) -> str:
    return "subject_key" if model is SubjectCount else "pk"


def _register_version() -> bool:
    """Record that this process's rules are in use. Return False if rules that appeared later are in use too."""
    versions = IndexVersion.objects
    current = IndexVersion(rules_version=get_view_version())
    versions.bulk_create(
        [current], update_conflicts=True, unique_fields=["rules_version"], update_fields=["last_used_at"]
    )
    first_used_at = versions.filter(pk=current.pk).values("first_used_at")
    return not versions.filter(first_used_at__gt=first_used_at, last_used_at__gt=Now() - TAKEOVER_DELAY).exists()


def _index_fairly(letter_ids: Sequence[UUID], deadline: float) -> int:
    """Index a batch. If it is part of a backlog, first index the newest letters of every source."""
    if len(letter_ids) < BATCH_SIZE:
        return _index_letters(letter_ids, deadline)
    newest_ids = find_newest_work(_PENDING_SQL, BATCH_SIZE)
    indexed = _index_letters(newest_ids, deadline)
    if indexed and time.monotonic() >= deadline:
        return indexed
    done_ids = set(newest_ids)
    return indexed + _index_letters([pk for pk in letter_ids if pk not in done_ids], deadline)


def _index_letters(letter_ids: Sequence[UUID], deadline: float, *, smallest_first: bool = True) -> int:
    # Nothing is locked while letters are masked. `reset_at` is read first, so it shows any later change to a letter.
    entries = LetterSearchEntry.objects.filter(pk__in=letter_ids).values_list("pk", "reset_at")
    unchanged = set(entries)
    untitled = FailureGroup.objects.filter(title="", sample_letter_id__in=letter_ids)
    groups = {group.sample_letter_id: group for group in untitled}
    built = {entry.pk: entry for entry in build_entries(letter_ids, deadline, groups, smallest_first=smallest_first)}
    readable = DeadLetter.objects.filter(pk__in=[entry.pk for entry in built.values() if entry.errors is not None])
    for letter_id, has_unnamed in readable.values_list("pk", _HAS_UNNAMED_ARGUMENTS):
        built[letter_id].has_unnamed_arguments = has_unnamed
    with transaction.atomic():
        unchanged &= set(entries.filter(pk__in=list(built)).select_for_update(skip_locked=True))
        # An upsert is much faster than the CASE expression of bulk_update().
        LetterSearchEntry.objects.bulk_create(
            [built[letter_id] for letter_id, _reset_at in unchanged],
            update_conflicts=True,
            unique_fields=["dead_letter_id"],
            update_fields=_ENTRY_FIELDS,
        )
        _save_descriptions([groups[letter_id] for letter_id, _reset_at in unchanged if letter_id in groups])
    if not built:  # The letters were truncated, or deleted while the triggers were disabled.
        orphans = LetterSearchEntry.objects.filter(pk__in=letter_ids)
        existing_ids = DeadLetter.objects.filter(pk__in=letter_ids).values("pk")
        deleted_count, _by_model = orphans.exclude(pk__in=existing_ids).delete()
        return deleted_count
    return len(unchanged)


def _save_descriptions(groups: Sequence[FailureGroup]) -> None:
    """Save the descriptions of new groups, unless they are locked, or have got a title or another sample meanwhile."""
    untitled = FailureGroup.objects.filter(pk__in=[group.pk for group in groups if group.title], title="")
    locked = set(untitled.select_for_update(skip_locked=True, no_key=True).values_list("pk", "sample_letter_id"))
    FailureGroup.objects.bulk_create(
        [group for group in groups if (group.pk, group.sample_letter_id) in locked],
        update_conflicts=True,
        unique_fields=["group_id"],
        update_fields=[*descriptions.FIELDS, "rules_version"],
    )


def _build_entry(letter: DeadLetter, group: FailureGroup | None) -> LetterSearchEntry:
    view = mask_letter(letter)
    if group:
        descriptions.describe_masked_error(group, view.error, letter.cause, letter.failure_reason)
    error = view.error or ""
    payload = view.payload
    error_line = mask_error_line(error)
    lines = [error_line, *mask_other_error_lines(error, MAX_INDEXED_LENGTH)]
    lines.append(mask_and_truncate(letter.message_type, MAX_INDEXED_LENGTH))
    text = fold("\n".join(line[:MAX_INDEXED_LENGTH] for line in dict.fromkeys(lines)))
    attributes = extract_attributes(payload, view.metadata, view.parameters)
    task = describe_task(letter.message_type, view)
    texts = [payload.text]
    if task:
        texts.append(", ".join(task.parts))
    return LetterSearchEntry(
        dead_letter_id=letter.pk,
        rules_version=get_view_version(),
        error_line=view.error and error_line[:MAX_LINE_LENGTH],
        has_secrets=view.secrets.has_decoder_error or not view.secrets.is_empty,
        errors=index_errors(letter, view.secrets),
        text="\n".join([text, *map(encode_identifier, find_identifiers(view.metadata))]),
        payload="" if payload.is_hidden else fold("\n".join(texts)),
        hidden_reason=make_storable(payload.hidden_reason),
        attributes=sorted(attributes),
        is_incomplete=not ROOTS.issubset(attributes),
    )


def _build_hidden_entry(letter_id: UUID, error: Exception) -> LetterSearchEntry:
    name = type(error).__name__  # The message could quote the letter.
    log.error("letter_not_indexed", dead_letter_id=str(letter_id), error=name)
    return LetterSearchEntry(
        dead_letter_id=letter_id,
        rules_version=get_view_version(),
        error_line=f"{MASK} (hidden: masking failed)",
        has_secrets=True,
        text="",
        payload="",
        hidden_reason=f"Masking failed with {name}.",
        attributes=[],
        is_incomplete=True,
    )


def _index_groups(group_ids: Sequence[UUID], deadline: float) -> int:
    indexed = index_samples(group_ids, deadline)
    # A group's page takes its error from the sample's entry, which should not wait for a rebuild of all the others.
    stale_groups = get_stale(FailureGroup).filter(pk__in=group_ids)
    sample_ids = dict(stale_groups.values_list("pk", "sample_letter_id"))
    stale_ids = set(get_stale(LetterSearchEntry).filter(pk__in=sample_ids.values()).values_list("pk", flat=True))
    for group_id in group_ids:
        if sample_ids.get(group_id) in stale_ids:
            indexed += _index_letters([sample_ids[group_id]], deadline)
        # One transaction for each group, because the roll-up waits for its lock.
        with transaction.atomic(), suppress(FailureGroup.DoesNotExist):
            group = FailureGroup.objects.select_for_update(skip_locked=True, no_key=True).get(pk=group_id)
            if not group.title or group.rules_version != get_view_version():
                descriptions.refresh(group)
                group.save(update_fields=[*descriptions.FIELDS, "rules_version"])  # A trigger resets the search text.
            texts = (mask_and_truncate(getattr(group, name) or "", MAX_INDEXED_LENGTH) for name in _GROUP_FIELDS)
            group.search_text = fold("\n".join(texts))
            group.save(update_fields=["search_text"])
            indexed += 1
        if time.monotonic() >= deadline:
            break
    return indexed


@transaction.atomic
def _index_subjects(subject_keys: Sequence[UUID], deadline: float) -> int:
    subjects = []
    stale = SubjectCount.objects.filter(subject_key__in=subject_keys).exclude(rules_version=get_view_version())
    for subject in stale.select_for_update(skip_locked=True):
        subject.masked_id = mask_subject(subject.type, subject.id)[:MAX_INDEXED_LENGTH]
        subject.rules_version = get_view_version()
        subjects.append(subject)
        if time.monotonic() >= deadline:
            break
    SubjectCount.objects.bulk_create(
        subjects,
        update_conflicts=True,
        unique_fields=["subject_key", "recovery_status"],
        update_fields=["masked_id", "rules_version"],
    )
    return len(subjects)
