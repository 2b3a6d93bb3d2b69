"""The search index: masked copies of the text that users can search.

Searching the original text would let a user guess a masked secret one character at a time. Searches therefore read
only `LetterSearchEntry.text`, `FailureGroup.search_text` and `SubjectCount.masked_id`. These columns are NULL
and match nothing until this module fills them in.

The triggers in `sql/search.sql` reset them when the original changes, so the index also covers rows written with
plain SQL, and masking never delays a move.
"""

import re
import time

from django.contrib.postgres.expressions import ArraySubquery
from django.db import transaction
from django.db.models import BooleanField, F, Func, OuterRef, QuerySet, Subquery
from django.db.models.functions import Left

from deadletters.models import DeadLetter, FailureGroup, LetterSearchEntry, SubjectCount
from deadletters.parsing.error_lines import MAX_LINE_LENGTH, mask_error_line, mask_other_error_lines
from queues.core.redaction import mask_subject, mask_text

BATCH_SIZE = 500

# Lengths in characters. Far more text is masked than is kept, because a truncated secret may not be recognised.
MAX_INPUT_LENGTH = 64_000
MAX_INDEXED_LENGTH = 1_000

# A search term is common if more than FEW_MATCHES letters contain it, and at least PAGE_MATCHES of them are among the
# newest RECENT_LETTERS letters.
FEW_MATCHES = 1_000
PAGE_MATCHES = 50
RECENT_LETTERS = 50_000

# `sample_line` is left out because SQL truncates it before it can be masked.
GROUP_FIELDS = ("title", "pattern", "location", "message_type", "sample_message", "ticket")


class EqualsAny(Func):
    """The SQL condition `value = ANY(array)`."""

    arity = 2
    arg_joiner = " = ANY("
    template = "%(expressions)s)"
    output_field = BooleanField()


def can_use_index(term: str) -> bool:
    """Return True if the term has three consecutive letters or digits, which a trigram index needs."""
    return re.search(r"[^\W_]{3}", term) is not None


def filter_letters(letters: QuerySet[DeadLetter], term: str) -> QuerySet[DeadLetter]:
    """Keep the letters whose masked error line or message type contains the term, ignoring case."""
    term = term.lower()
    matches = LetterSearchEntry.objects.filter(text__contains=term).values("pk")
    if not can_use_index(term) or _is_common(term):
        return letters.filter(pk__in=matches)

    # The planner assumes that matches are spread evenly over time, so it would walk through every newer letter to
    # reach an old incident. Comparing with an array makes it start from the trigram index.
    return letters.filter(EqualsAny(F("pk"), ArraySubquery(matches)))


def _is_common(term: str) -> bool:
    """Return True if reading the newest letters fills a page sooner than sorting every match would."""
    if LetterSearchEntry.objects.filter(text__contains=term)[: FEW_MATCHES + 1].count() <= FEW_MATCHES:
        return False
    recent = DeadLetter.objects.newest_first()
    if cutoff := recent.values_list("dead_lettered_at", flat=True)[RECENT_LETTERS:].first():
        recent = recent.filter(dead_lettered_at__gt=cutoff)
    text = Subquery(LetterSearchEntry.objects.filter(pk=OuterRef("pk")).values("text"))
    return recent.alias(text=text).filter(text__contains=term).values("pk")[:PAGE_MATCHES].count() == PAGE_MATCHES


def has_unindexed_letters() -> bool:
    """Return True if some letters are not searchable yet."""
    return LetterSearchEntry.objects.filter(text=None).exists()


def has_pending_rows() -> bool:
    """Return True if any letter, group or subject is waiting to be indexed."""
    return (
        has_unindexed_letters()
        or FailureGroup.objects.filter(search_text=None).exists()
        or SubjectCount.objects.filter(masked_id=None).exists()
    )


def update_index(seconds: float = 60) -> int:
    """Index pending letters, groups and subjects, and return the number of rows indexed.

    No new round of batches starts after `seconds`. Locked rows are left for a later call, so several processes can
    run this at once.
    """
    deadline = time.monotonic() + seconds
    total = 0
    while indexed := _index_letters() + _index_groups() + _index_subjects():
        total += indexed
        if time.monotonic() >= deadline:
            break
    return total


def clear_index() -> None:
    """Mark every row as pending, for example after the masking rules have changed."""
    # Short transactions keep moves and roll-ups from waiting for these row locks.
    for model, key, field in (
        (LetterSearchEntry, "dead_letter_id", "text"),
        (FailureGroup, "group_id", "search_text"),
        (SubjectCount, "subject_key", "masked_id"),
    ):
        remaining = all_keys = model.objects.order_by(key).values_list(key, flat=True)
        while keys := list(remaining[:BATCH_SIZE]):
            model.objects.filter(**{f"{key}__in": keys}).update(**{field: None})
            remaining = all_keys.filter(**{f"{key}__gt": keys[-1]})


@transaction.atomic
def _index_letters() -> int:
    # Entries are locked before their letters are read. A concurrent change to a letter then waits in its trigger
    # and resets the entry after this transaction, so outdated text never stays in the index.
    pending = (
        LetterSearchEntry.objects.filter(text=None).order_by("-dead_letter_id").select_for_update(skip_locked=True)
    )
    letters = DeadLetter.objects.filter(pk__in=list(pending.values_list("pk", flat=True)[:BATCH_SIZE]))
    rows = letters.values_list(
        "pk", "error_line", Left("error_text", MAX_INPUT_LENGTH), Left("message_type", MAX_INPUT_LENGTH)
    )
    texts, error_lines = {}, {}
    for letter_id, stored_line, error, message_type in rows:
        line = mask_error_line(error or "", MAX_INPUT_LENGTH)
        lines = [
            *dict.fromkeys([line, *mask_other_error_lines(error or "", MAX_INPUT_LENGTH)]),
            mask_text(message_type),
        ]
        texts[letter_id] = "\n".join(text[:MAX_INDEXED_LENGTH] for text in lines).lower()
        if error is not None and stored_line != line[:MAX_LINE_LENGTH]:
            error_lines[letter_id] = line[:MAX_LINE_LENGTH]

    # Other writers lock the letter before its entry, so waiting for a letter here could deadlock.
    outdated = list(DeadLetter.objects.filter(pk__in=error_lines).only("pk").select_for_update(skip_locked=True))
    for letter in outdated:
        letter.error_line = error_lines.pop(letter.pk)
    DeadLetter.objects.bulk_update(outdated, ["error_line"])
    for locked_id in error_lines:
        del texts[locked_id]

    entries = [LetterSearchEntry(dead_letter_id=letter_id, text=text) for letter_id, text in texts.items()]
    # An upsert is much faster than the CASE expression of bulk_update().
    LetterSearchEntry.objects.bulk_create(
        entries, update_conflicts=True, unique_fields=["dead_letter_id"], update_fields=["text"]
    )
    return len(entries)


@transaction.atomic
def _index_groups() -> int:
    pending = FailureGroup.objects.filter(search_text=None).select_for_update(skip_locked=True, no_key=True)
    groups = list(pending[:BATCH_SIZE])
    for group in groups:
        group.sample_message = mask_text(group.sample_message)  # The masking rules may have changed.
        group.search_text = "\n".join(mask_text(getattr(group, field) or "") for field in GROUP_FIELDS).lower()
    return FailureGroup.objects.bulk_update(groups, ["sample_message", "search_text"])


@transaction.atomic
def _index_subjects() -> int:
    subjects = list(SubjectCount.objects.filter(masked_id=None).select_for_update(skip_locked=True)[:BATCH_SIZE])
    for subject in subjects:
        subject.masked_id = mask_subject(subject.type, subject.id)[:MAX_INDEXED_LENGTH]
    SubjectCount.objects.bulk_create(
        subjects, update_conflicts=True, unique_fields=["subject_key", "recovery_status"], update_fields=["masked_id"]
    )
    return len(subjects)
