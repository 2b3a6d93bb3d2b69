"""The steps of an erasure, in the order in which they run.

The first step deletes the subject's letters. The following steps remove its data from other tables, with the methods in
`erasure.copies`. The last steps count the mentions of the ID that remain in our apps' tables.

Each step reads one table in batches, in primary key order, and is safe to repeat.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import batched, islice
from typing import Any
from urllib.parse import parse_qsl
from uuid import UUID

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, router
from django.db.models import Exists, Model, OuterRef, Q, QuerySet

from deadletters import signals
from deadletters.audit.log import Actor
from deadletters.base.filters.base import mask_term
from deadletters.base.timeouts import statement_timeout
from deadletters.conf import conf
from deadletters.erasure import notifications
from deadletters.erasure.copies import Copies, list_messages
from deadletters.erasure.examples import build_example, find_showing_letter
from deadletters.erasure.mentions import Mentions, join_columns, list_text_fields
from deadletters.letters.services.purge import purge_letters
from deadletters.lifecycle.erasure_holds import hold_shared_letters
from deadletters.models import (
    UNRESOLVED,
    AuditText,
    ConnectorState,
    DeadLetter,
    DeadLetterSubject,
    Erasure,
    FailureGroup,
    GroupAlias,
    LegalHold,
    LetterSearchEntry,
    Note,
    RecoveryItem,
    RecoveryRun,
    SavedView,
    SubjectCount,
    SubjectDelta,
)
from deadletters.subjects import erased, holds
from deadletters.subjects.queries import get_subject_key, list_stored_ids, select_links
from queues.masking.text import mask_text
from queues.models import DeliveryLogEntry, OutboxMessage
from queues.routers import list_app_labels

PURGE_BATCH_SIZE = 500
SCAN_BATCH_SIZE = 10_000
MAX_LISTED_LETTERS = 20
MAX_SIMILAR_IDS = 200
RULE_BATCH_SIZE = 100
MAX_KEPT_MASKED = 10_000
MAX_BARE_ROWS = 1_000
"""Counting a table's bare IDs stops here, because an ID such as 2 can be in every letter."""

MASKED_LETTERS = "masked letters"
"""The key in `Erasure.mentions` of the letters that only a rule links to the subject, and that could not be deleted."""
BARE_PREFIX = "bare "
"""Precedes a table's name in the key in `Erasure.mentions` of its rows that have only the bare ID."""

LETTER_TABLES = (
    "wh_dead_letters", "deadletters_occurrences", "deadletters_payload_versions", "deadletters_search_entries",
    "deadletters_subjects", "deadletters_recovery_tokens",
)  # fmt: skip
"""The tables whose rows belong to one letter, through a `dead_letter_id` column."""
OTHER_SEARCHED_APPS = ("admin", "django_celery_beat")
FREE_TEXT = {
    "admin.LogEntry": ["object_repr"],
    "deadletters.RecoveryItem": ["reason_params"],
    "deadletters.RecoveryPolicy": ["name"],
    "deadletters.Schedule": ["failure_error"],
    "deadletters.SourceWorker": ["warnings"],
    "queues.Destination": ["last_error"],
    "queues.DueWork": ["error"],
    "queues.PerspectiveCursor": ["error"],
    "queues.SourcePause": ["reason"],
}
"""The fields, by model, in which the ID is simply replaced with "[erased]". No filter or rule depends on them."""
OPERATOR_TEXT = {
    "deadletters.AuditText": ["reason"],
    "deadletters.FailureGroup": ["ticket", "runbook"],
    "deadletters.LegalHold": ["reason"],
    "deadletters.Note": ["text"],
    "deadletters.RecoveryPolicy": ["name"],
    "deadletters.RecoveryRun": ["reason"],
    "deadletters.SavedView": ["name", "query"],
    "queues.SourcePause": ["reason"],
}
"""The fields, by model, in which a user without the reveal permission may count a bare ID."""


@dataclass(frozen=True)
class Step:
    """One pass of an erasure over a table.

    Attributes:
        name: Identifies the step in `Erasure.step` and `Erasure.erased`.
        rows: All the rows that the step reads.
        process: Takes one batch of `rows`, and returns the number of erased items to record under `name`.
    """

    name: str
    rows: QuerySet[Any]
    process: Callable[[QuerySet[Any]], int]
    batch_size: int = SCAN_BATCH_SIZE


def select_letters(
    mentions: Mentions, *, can_reveal: bool, masked_ids: Sequence[UUID | str] = ()
) -> QuerySet[DeadLetter]:
    """Return the letters that have the subject, and those in `masked_ids`, in which only a rule finds it."""
    letter_ids = select_links(mentions.type, mentions.id, with_secret=can_reveal).values("dead_letter")
    if masked_ids:
        letter_ids = letter_ids.union(DeadLetter.objects.filter(pk__in=masked_ids).order_by().values("pk"))
    return DeadLetter.objects.filter(pk__in=letter_ids)


def has_other_link(mentions: Mentions) -> Q:
    """Return the condition that a letter is unresolved, and is linked to another subject of the erased type."""
    stored_ids = [mentions.id, *list_stored_ids(mentions.id)]
    links = DeadLetterSubject.objects.filter(dead_letter=OuterRef("pk"), type=mentions.type)
    links = links.exclude(id__in=stored_ids).exclude(secret_id__in=stored_ids)
    return Q(Exists(links), recovery_status__in=UNRESOLVED)


def select_possibly_shared(letters: QuerySet[DeadLetter], mentions: Mentions) -> QuerySet[DeadLetter]:
    """Narrow `letters` down to those that `erased.find_shared_letters` has to read."""
    lacks_links = Exists(holds.select_masked_entries(mentions.type).filter(pk=OuterRef("pk")))
    return letters.filter(has_other_link(mentions) | Q(lacks_links, recovery_status__in=UNRESOLVED))


def _list_similar_ids(mentions: Mentions) -> list[str]:
    """Return the IDs of other subjects that could be mistaken for the ID that is being erased.

    For the customer acme-corp, these could be the customers acme-corp-eu, which contains the ID as a word, and
    ACME-Corp, which differs only in case.
    """
    subjects = DeadLetterSubject.objects.filter(type=mentions.type, id__icontains=mentions.id).exclude(id=mentions.id)
    # Keep only whole-word matches, so acme-corporation is left out.
    subjects = subjects.filter(id__iregex=f"(^|[^[:alnum:]]){re.escape(mentions.id)}($|[^[:alnum:]])")
    with statement_timeout(conf().page_timeout_seconds):
        return list(subjects.values_list("id", flat=True).distinct()[:MAX_SIMILAR_IDS])


class Steps:
    """The steps of one erasure. Iterating yields each `Step` in order.

    The steps record their counts in the `erasure` object, which the caller must save.
    """

    def __init__(
        self, erasure: Erasure, mentions: Mentions, *, user: Any, actor: Actor, reason: str, unblock_streams: bool
    ) -> None:
        self.erasure = erasure
        self.actor = actor
        self.mentions = mentions
        self.links = select_links(mentions.type, mentions.id, with_secret=erasure.can_reveal)
        # When acme-corp is erased, texts about the customer acme-corp-eu must not change. `copies` therefore gets its
        # own `Mentions`, which skips such similar IDs.
        similar_ids = _list_similar_ids(mentions)
        self.copies = Copies(Mentions(mentions.type, mentions.id, other_ids=similar_ids))
        self.purge_letters = partial(purge_letters, user=user, reason=reason, unblock_streams=unblock_streams)

    def __iter__(self) -> Iterator[Step]:
        copies = self.copies
        models = list_searched_models()
        yield Step("letters", self.links, self.purge_linked, PURGE_BATCH_SIZE)
        if self.erasure.can_reveal:  # Otherwise the result would confirm a guess at a masked value.
            entries = holds.select_masked_entries(self.mentions.type)
            yield Step("masked_letters", entries, self.purge_masked, RULE_BATCH_SIZE)
        yield Step("subject", Erasure.objects.filter(pk=self.erasure.pk), self.erase_subject)
        yield Step("groups", FailureGroup.objects.all(), copies.erase_groups, PURGE_BATCH_SIZE)
        yield Step("merged_groups", GroupAlias.objects.all(), copies.erase_merged_groups)
        yield Step("notes", Note.objects.all(), copies.erase_notes)
        yield Step("latest_notes", DeadLetter.objects.all(), copies.erase_latest_notes)
        yield Step("runs", RecoveryRun.objects.all(), copies.erase_runs)
        yield Step("saved_views", SavedView.objects.all(), copies.erase_saved_views)
        yield Step("lifted_holds", LegalHold.objects.all(), copies.erase_lifted_holds)
        yield Step("delivery_log", DeliveryLogEntry.objects.all(), copies.erase_delivery_log)
        yield Step("queued_alerts", OutboxMessage.objects.all(), partial(notifications.erase_queued, copies))
        yield Step("failed_alerts", DeadLetter.objects.all(), self.purge_notifications)
        responses: list[tuple[Any, Any]] = signals.collect_erasure_steps.send(Steps, steps=self)
        for _receiver, optional_steps in responses:
            yield from optional_steps
        yield Step("audit_texts", AuditText.objects.all(), copies.erase_audit_texts)
        yield Step("connectors", ConnectorState.objects.all(), copies.erase_connector_states)
        for model in (model for model in models if model._meta.label in FREE_TEXT):
            fields = FREE_TEXT[model._meta.label]
            yield Step(model._meta.db_table, model._base_manager.all(), partial(self.erase_text, fields))
        # The last steps search unmasked values, so they need the reveal permission. Otherwise a user could enter a
        # guessed secret as the ID, and learn from the counts whether the guess is right.
        if self.erasure.can_reveal:
            for model in models:
                yield Step(f"search {model._meta.db_table}", model._base_manager.all(), self.count_mentions)
        elif not self.mentions.is_distinctive:
            for model in (model for model in models if model._meta.label in OPERATOR_TEXT):
                yield Step(f"search {model._meta.db_table}", model._base_manager.all(), self.count_operator_texts)

    def purge_linked(self, links: QuerySet[DeadLetterSubject]) -> int:
        """Delete the letters that `links` point to, and return the number of deleted letters."""
        letter_ids = list(links.values_list("dead_letter", flat=True))
        return len(self._purge_unless_shared(letter_ids))

    def purge_masked(self, entries: QuerySet[LetterSearchEntry]) -> int:
        """Delete the letters in which a rule finds the subject in a masked value. They are counted under "letters"."""
        letter_ids = holds.find_masked_letters(
            list(entries.values_list("pk", flat=True)), self.mentions.type, self.mentions.id
        )
        purged = self._purge_unless_shared(letter_ids)
        self.add_erased("letters", len(purged))
        if kept := [str(letter_id) for letter_id in letter_ids if letter_id not in purged]:
            self._add_mentions(MASKED_LETTERS, len(kept), kept, limit=MAX_KEPT_MASKED)
        return 0

    def _purge_unless_shared(self, letter_ids: Sequence[UUID]) -> set[UUID]:
        """Hold the subject's shared letters, and delete the others. Return the ids of the deleted letters."""
        if not letter_ids:
            return set()
        letters = DeadLetter.objects.filter(pk__in=letter_ids)
        list(letters.locked().values_list("pk"))  # A letter must not gain a subject or be reopened after this check.
        if not self.mentions.is_distinctive:  # The later steps erase a distinctive ID from every text.
            for name, count in self.copies.erase_own_texts(letter_ids, self.links).items():
                self.add_erased(name, count)
        candidate_ids = list(select_possibly_shared(letters, self.mentions).values_list("pk", flat=True))
        is_shared = erased.find_shared_letters(candidate_ids, self.mentions.type, self.mentions.id)
        shared_ids = [letter_id for letter_id in is_shared if is_shared[letter_id]]
        hold_shared_letters(shared_ids, self.actor)
        return self.purge(letters.exclude(pk__in=shared_ids))

    def purge_notifications(self, letters: QuerySet[DeadLetter]) -> int:
        """Delete the notifications among `letters` that mention the subject, and return their number."""
        return len(self.purge(notifications.select_failed(self.copies, letters)))

    def purge(self, letters: QuerySet[DeadLetter]) -> set[UUID]:
        """Delete letters and the data that was copied from them. Return the ids of the deleted letters.

        Letters that cannot be deleted, for example because of a legal hold, are skipped.
        """
        all_purged: set[UUID] = set()
        locked = letters.order_by("pk").select_for_update()
        letter_ids = list(locked.values_list("pk", flat=True))
        for batch in batched(letter_ids, PURGE_BATCH_SIZE):
            all_purged |= self._purge_batch(batch)
        return all_purged

    def _purge_batch(self, letter_ids: Sequence[UUID]) -> set[UUID]:
        """Delete one batch of locked letters, and then erase their copies. Return the ids of the deleted letters."""
        # Look up the related rows first, because they cannot be traced once the letters are gone.
        messages = list_messages(letter_ids)
        sampled_groups = list(FailureGroup.objects.filter(sample_letter_id__in=letter_ids))
        key = get_subject_key(self.mentions.type, self.mentions.id)
        notes = [*Note.objects.filter(dead_letter__in=letter_ids), *Note.objects.filter(subject_key=key)]

        skipped = self.purge_letters(dead_letter_ids=letter_ids).skipped
        purged = set(letter_ids) - skipped.keys()

        # Some letters may have been skipped, so narrow the related rows down to the letters that were deleted.
        kept_notes = set(Note.objects.filter(pk__in=[note.pk for note in notes]))
        deleted_notes = [note for note in notes if note not in kept_notes]
        groups = [group for group in sampled_groups if group.sample_letter_id in purged]
        purged_messages = [(message_id, source) for letter_id, message_id, source in messages if letter_id in purged]

        # Recovery runs record each letter's stream id, a plain hash of the stream's name. That name often contains the
        # subject's ID, so the hash could be used to confirm a guess at the ID.
        items = RecoveryItem.objects.filter(dead_letter_id__in=purged, stream_id__isnull=False)
        items.update(stream_id=None)
        self.add_erased("runs", self.copies.erase_unused_patches(purged))
        self.add_erased("groups", len(groups))
        self.add_erased("delivery_log", self.copies.erase_attempts(purged_messages))
        if groups:  # A notification about a group quotes the group's sample letter.
            self.add_erased("queued_alerts", notifications.erase_queued_about(groups))
            self.add_erased("failed_alerts", len(self.purge(notifications.select_failed_about(groups))))
        signals.originals_erased.send(Steps, steps=self, groups=groups, notes=deleted_notes)
        return purged

    def erase_subject(self, _erasure: QuerySet[Erasure]) -> int:
        """Delete the subject's notes and counts.

        This step reads no table. Its `rows` contain only the erasure's own row, so that it runs exactly once.
        """
        signals.originals_erased.send(Steps, steps=self, groups=[], notes=self.copies.erase_subject())
        return 0

    def erase_text(self, fields: Sequence[str], rows: QuerySet[Any]) -> int:
        """Replace the ID with "[erased]" in the `fields` of `rows`.

        Return 0, so that the step gets no count of its own. The changed rows are counted under "other_texts" instead.
        """
        if rows.model._meta.app_label == "admin":  # The history of a host project's own models is not ours to change.
            rows = rows.filter(content_type__app_label__in=list_app_labels())
        self.add_erased("other_texts", self.copies.erase_text(rows, *fields))
        return 0

    def count_mentions(self, rows: QuerySet[Any]) -> int:
        """Count the rows that still mention the ID or have the bare ID, and add the counts to `self.erasure.mentions`.

        Return 0, because this step erases nothing.

        Rows of the subject's own letters are not counted, because the report lists those letters separately.
        """
        table = rows.model._meta.db_table
        # In `LETTER_TABLES`, count letters instead of rows. A letter whose rows span two batches is counted twice.
        key = "dead_letter_id" if table in LETTER_TABLES else "pk"
        if table in LETTER_TABLES:
            links = self.links.filter(dead_letter=OuterRef(key))
            rows = rows.exclude(Exists(links))
        elif rows.model in (SubjectCount, SubjectDelta):  # The report lists the subject's counts with its letters.
            rows = rows.exclude(Exists(self.links.filter(subject_key=OuterRef("subject_key"))))
        text = join_columns(rows.model)
        room = self._count_bare_room(rows.model)
        candidates = rows.filter(self.mentions.as_filter(text, with_bare=room > 0))
        keys: set[object] = set()
        bare_keys: set[Any] = set()
        for row_text, row_key in candidates.values_list(text, key).iterator(chunk_size=20):
            if self.mentions.are_in(row_text):
                keys.add(row_key)
            elif len(bare_keys) < room and self._has_bare_id(rows.model, row_text):
                bare_keys.add(row_key)
        if keys:
            # The report must not show a letter id that contains the subject's ID.
            letter_ids = sorted(map(str, keys)) if table in LETTER_TABLES else []
            self._add_mentions(table, len(keys), [pk for pk in letter_ids if not self.mentions.are_in(pk)])
        self._add_bare_rows(rows.model, sorted(bare_keys - keys))
        return 0

    def count_operator_texts(self, rows: QuerySet[Any]) -> int:
        """Count the rows whose masked `OPERATOR_TEXT` has the bare ID. Return 0, because this step erases nothing."""
        if room := self._count_bare_room(rows.model):
            text = join_columns(rows.model, *OPERATOR_TEXT[rows.model._meta.label])
            candidates = rows.filter(self.mentions.as_filter(text, with_bare=True)).order_by("pk")
            keys = (
                pk for row_text, pk in candidates.values_list(text, "pk") if self._has_bare_id(rows.model, row_text)
            )
            self._add_bare_rows(rows.model, list(islice(keys, room)))
        return 0

    def _count_bare_room(self, model: type[Model]) -> int:
        """Return how many more rows with a bare ID are counted in a model's table."""
        if self.mentions.is_distinctive or model is Erasure:  # An erasure's own counts could equal the ID.
            return 0
        count: int = self.erasure.mentions.get(BARE_PREFIX + model._meta.db_table, {}).get("count", 0)
        return MAX_BARE_ROWS - count

    def _has_bare_id(self, model: type[Model], text: str) -> bool:
        mentions = self.copies.mentions
        # Masking is slow, so search the original first.
        return mentions.has_bare_id(text) and mentions.has_bare_id(_mask(model, text))

    def _add_bare_rows(self, model: type[Model], keys: Sequence[Any]) -> None:
        """Count rows with a bare ID, and record the first ones as letters or as examples."""
        if not keys:
            return
        table = model._meta.db_table
        letter_ids, example_keys = [], []
        # Any other type of key could be the ID, or a secret.
        for key in (key for key in keys[:MAX_LISTED_LETTERS] if isinstance(key, int | UUID)):
            if table in LETTER_TABLES:
                letter_ids.append(str(key))
            elif model is Note and (letter_id := find_showing_letter(key)):
                letter_ids.append(str(letter_id))
            else:
                example_keys.append(key)
        self._add_mentions(BARE_PREFIX + table, len(keys), letter_ids)
        examples = self.erasure.mentions[BARE_PREFIX + table].setdefault("examples", [])
        examples += [build_example(model, key) for key in example_keys[: MAX_LISTED_LETTERS - len(examples)]]

    def _add_mentions(self, name: str, count: int, letter_ids: list[str], limit: int = MAX_LISTED_LETTERS) -> None:
        totals = self.erasure.mentions.setdefault(name, {"count": 0, "letters": []})
        totals["count"] += count
        totals["letters"] = list(dict.fromkeys([*totals["letters"], *letter_ids]))[:limit]

    def add_erased(self, name: str, count: int) -> None:
        """Add `count` to the number of erased items that the report shows under `name`."""
        if count:
            self.erasure.erased[name] = self.erasure.erased.get(name, 0) + count


def _mask(model: type[Model], text: str) -> str:
    """Mask the joined columns of a row. A saved view's query is URL-encoded, so its terms are masked one by one."""
    if model is not SavedView:
        return mask_text(text)
    start, _newline, query = text.rpartition("\n")
    return "\n".join([mask_text(start), *(mask_term(name, value) for name, value in parse_qsl(query))])


def list_searched_models() -> list[type[Model]]:
    """Return the models of our apps and of `OTHER_SEARCHED_APPS` with a field that could contain a subject's ID."""
    app_labels = [*list_app_labels(), *OTHER_SEARCHED_APPS]
    return [
        model
        for model in apps.get_models()
        if model._meta.app_label in app_labels
        and not model._meta.proxy
        and router.db_for_write(model) == DEFAULT_DB_ALIAS
        and list_text_fields(model)
    ]
