"""Erase a subject's data from the tables outside its letters, such as groups, notes and the audit log.

Deleting the letters is not enough, because other rows quote them or mention the subject's ID. Most `erase_` methods of
`Copies` take one batch of a table's rows from `erasure.steps`, and return the number of rows that they changed.

Rows are left alone if they belong to a letter that the erasure keeps, or are under a legal hold. The last steps of the
erasure find and report those rows.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Any
from urllib.parse import parse_qsl
from uuid import UUID

from django.contrib.postgres.fields import ArrayField
from django.db.models import Exists, F, Func, OuterRef, Q, QuerySet, TextField, Value
from django.db.models.functions import Cast

from deadletters.base import wakeups
from deadletters.common.failures.failure import shorten_id
from deadletters.erasure.mentions import Mentions, join_columns
from deadletters.groups import regrouping, rollup
from deadletters.models import (
    AuditText,
    ConnectorState,
    DeadLetter,
    DeadLetterPayload,
    DeadLetterSubject,
    FailureGroup,
    GroupAlias,
    LegalHold,
    Note,
    OperatorAction,
    RecoveryItem,
    RecoveryRun,
    RunState,
    SavedView,
)
from deadletters.models.activity import ERASED
from deadletters.models.run_reasons import StopReason
from deadletters.recovery import store
from deadletters.subjects.holds import IS_PROTECTED, exclude_protected_notes, is_group_held
from deadletters.subjects.queries import get_subject_key
from queues.core.sources import BROKER, INBOX
from queues.db import fetch_all
from queues.models import DeliveryLogEntry

GROUP_FIELDS = ("title", "pattern", "location", "message_type", "sample_line", "sample_message", "ticket", "runbook")
"""The text fields of a `FailureGroup` in which the ID is replaced."""
AUDIT_FIELDS = ("before", "after", "reason")
SEARCH_KEYS = ("filter", "scope")
"""The keys under which audit entries record a search."""
ERASED_SCOPE = {"erased": True}
"""Replaces the scope (the selection of letters) of a recovery run that filtered by the subject.

This value is not a valid scope, so it selects nothing. Removing only the subject from the filter would select other
letters.
"""


class Copies:
    """Erases the copies of one subject's data, with one method for each kind of copy."""

    def __init__(self, mentions: Mentions) -> None:
        self.mentions = mentions
        self.stored_id = shorten_id(mentions.id)
        # Finds the *kept* letters, which still have a subject with this ID after the purge (the query is lazy). Either
        # they could not be purged, or their subject has another type (order 42 rather than customer 42).
        self.same_id_links = DeadLetterSubject.objects.filter(id__iexact=self.stored_id)

    def find(self, rows: QuerySet[Any], *fields: str, with_bare: bool = False) -> Iterator[Any]:
        """Lock and yield the rows that mention the ID in one of the fields, or with `with_bare` have the bare ID."""
        text = join_columns(rows.model, *fields)
        candidates = rows.filter(self.mentions.as_filter(text, with_bare=with_bare)).annotate(searched_text=text)
        for row in candidates.only(*fields).select_for_update(of=["self"], no_key=True):
            if self.mentions.are_in(row.searched_text) or (with_bare and self.mentions.has_bare_id(row.searched_text)):
                yield row

    def erase_text(self, rows: QuerySet[Any], *fields: str, is_own: bool = False) -> int:
        """Replace the subject's ID with "[erased]" in `fields`, and return the number of rows that changed.

        With `is_own`, the rows belong only to the subject, so they lose a bare ID too.
        """
        count = 0
        for row in self.find(rows, *fields, with_bare=is_own):
            values = {name: self.mentions.redact(getattr(row, name), is_own=is_own) for name in fields}
            for name in fields:
                # "[erased]" can be longer than the ID, so the text may no longer fit its column.
                if max_length := rows.model._meta.get_field(name).max_length:
                    values[name] = values[name][:max_length]
            if changes := {name: value for name, value in values.items() if value != getattr(row, name)}:
                count += rows.model._base_manager.filter(pk=row.pk).update(**changes)
        return count

    def erase_own_texts(self, letter_ids: Sequence[UUID], links: QuerySet[DeadLetterSubject]) -> dict[str, int]:
        """Erase even a bare ID from the audit texts, runs and lifted holds that concern only the subject's letters.

        Call this before the letters are deleted. `letter_ids` is one batch of the subject's letters, and `links` finds
        the others, with which a bulk action's comment or a run may be shared. Return the counts by the name of a step.
        """
        is_own = Q(dead_letter_id__in=letter_ids) | Q(Exists(links.filter(dead_letter=OuterRef("dead_letter_id"))))
        items = RecoveryItem.objects.filter(run=OuterRef("pk"))
        run_ids = RecoveryItem.objects.filter(dead_letter_id__in=letter_ids).values("run")
        runs = RecoveryRun.objects.filter(~Exists(items.filter(~is_own | IS_PROTECTED)), pk__in=run_ids)
        own_run_ids = list(runs.values_list("pk", flat=True))

        # An entry without a letter can be about a run, or about a message that has become a letter since.
        message_ids = [message_id for _letter_id, message_id, _source in list_messages(letter_ids)]
        is_related = Q(Q(run_id__in=own_run_ids) | Q(message_id__in=message_ids), dead_letter_id=None)
        entries = OperatorAction.objects.filter(Q(dead_letter_id__in=letter_ids) | is_related)
        texts = AuditText.objects.filter(pk__in=entries.values("text"))
        audit_count = 0
        if text_ids := [text.pk for text in self.find(texts, *AUDIT_FIELDS, with_bare=True)]:
            # `text` has no index, so read the entries only once there is something to erase.
            others = OperatorAction.objects.filter(~(is_own | is_related) | IS_PROTECTED, text__in=text_ids)
            texts = AuditText.objects.filter(pk__in=text_ids).exclude(pk__in=others.values("text"))
            audit_count = self.erase_text(texts, *AUDIT_FIELDS, is_own=True)

        holds = LegalHold.objects.filter(dead_letter_id__in=letter_ids, lifted_at__isnull=False).exclude(IS_PROTECTED)
        return {
            "audit_texts": audit_count,
            "runs": self.erase_text(RecoveryRun.objects.filter(pk__in=own_run_ids), "reason", is_own=True),
            "lifted_holds": self.erase_text(holds, "reason", is_own=True),
        }

    def erase_subject(self) -> list[Note]:
        """Delete the subject's notes and letter counts, unless it still has letters. Return the deleted notes."""
        # Wait for any update of the subject counts, because `deadletters_forget_subjects` does nothing during one.
        fetch_all("SELECT pg_advisory_xact_lock(hashtext('deadletters_roll_up_subjects'))", [])
        key = get_subject_key(self.mentions.type, self.mentions.id)
        fetch_all("SELECT deadletters_forget_subjects(%s)", [[key]])
        if DeadLetterSubject.objects.filter(subject_key=key).exists():
            return []
        notes = Note.objects.filter(subject_key=key)
        deleted = list(notes)
        notes.delete()
        return deleted

    def erase_groups(self, groups: QuerySet[FailureGroup]) -> int:
        """Erase the ID from failure groups. A group whose sample letter was purged also gets a new sample.

        A group's text is left unchanged if the group is under a legal hold, or its sample is a kept letter.
        """
        # Wait for the job that updates the groups. It may be creating a group from a letter that has just been purged.
        regrouping.lock_grouping()
        ids = list(groups.select_for_update(no_key=True).values_list("pk", flat=True))
        rollup.replace_samples(ids)
        groups = groups.exclude(Exists(self.same_id_links.filter(dead_letter=OuterRef("sample_letter_id"))))
        return self.erase_text(groups.exclude(is_group_held("pk")), *GROUP_FIELDS)

    def erase_merged_groups(self, aliases: QuerySet[GroupAlias]) -> int:
        """Erase the ID from groups that were merged into other groups.

        A merge stores a snapshot of each merged group in its `GroupAlias`, so that the merge can be undone.
        """
        count = 0
        for alias in aliases.filter(snapshot__isnull=False).select_for_update():
            snapshot: Any = alias.snapshot
            # The snapshot holds the group in Django's serialization format, as a list of one object.
            (group,) = json.loads(snapshot["group"])
            fields = group["fields"]
            redacted = {name: self.mentions.redact(fields[name]) for name in GROUP_FIELDS if name in fields}
            has_mention = any(text != fields[name] for name, text in redacted.items())
            # As in `erase_groups`, skip a group whose sample is a kept letter.
            if has_mention and not self.same_id_links.filter(dead_letter=fields["sample_letter_id"]):
                # `search_text` repeats the group's texts. None marks the group as not yet indexed.
                snapshot["group"] = json.dumps([{**group, "fields": {**fields, **redacted, "search_text": None}}])
                alias.save(update_fields=["snapshot"])
                count += 1
        return count

    def erase_notes(self, notes: QuerySet[Note]) -> int:
        """Erase the ID from the text of notes.

        A note is left unchanged if a legal hold protects it, or if it is about a letter or subject that is kept.
        """
        regrouping.lock_grouping()  # Wait for any split of a group, which copies the group's notes.
        notes = (
            exclude_protected_notes(notes)
            # The note is about a kept letter, or about a subject with this ID that still has letters.
            .exclude(Exists(self.same_id_links.filter(dead_letter=OuterRef("dead_letter"))))
            .exclude(Exists(self.same_id_links.filter(subject_key=OuterRef("subject_key"))))
        )
        return self.erase_text(notes, "text")

    def erase_latest_notes(self, letters: QuerySet[DeadLetter]) -> int:
        """Erase the ID from the letters' own columns that repeat their latest note and its author."""
        letters = letters.exclude(operator_notes=None, operator_actor=None).exclude(IS_PROTECTED)
        letters = letters.exclude(Exists(self.same_id_links.filter(dead_letter=OuterRef("pk"))))
        return self.erase_text(letters.order_by("pk"), "operator_notes", "operator_actor")

    def erase_runs(self, runs: QuerySet[RecoveryRun]) -> int:
        """Erase the ID from recovery runs, and return the number of runs that changed.

        A run can mention the ID in its texts, in its scope (the selection of letters), and in the JSON Patch with which
        it edits payloads. An unfinished run is stopped if its patch is erased. A run that is still selecting its
        letters (`PREPARING`) is also stopped if its scope is erased.
        """
        count = 0
        text_fields = ("reason", "stop_params", "warnings")
        for run in self.find(runs, "scope", "scope_label", "patch", *text_fields):
            values = {name: self.mentions.redact(getattr(run, name)) for name in text_fields}
            terms = run.scope.get("filter")
            selects_by_id = isinstance(terms, dict) and self.mentions.are_in_filter(terms)
            if selects_by_id:
                values |= {"scope": ERASED_SCOPE, "scope_label": "Letters of an erased subject"}
            elif not terms:  # The scope has no filter. For example, it is a list of letter ids.
                values["scope_label"] = self.mentions.redact(run.scope_label)
            is_preparing = run.state == RunState.PREPARING
            # Clear the patch and stop the run in either case:
            # - The run filters by the subject, and has a patch or is still preparing. Such a patch was written for the
            #   subject's letters, so it is erased even if it does not mention the ID.
            # - The patch mentions the ID.
            if (selects_by_id and (run.patch or is_preparing)) or self.mentions.are_in(run.patch):
                values["patch"] = ""
                if not run.has_ended:
                    # The dispatcher is the job that advances runs. When it finds a RUNNING run with a `stop_reason`,
                    # it skips the remaining letters and ends the run.
                    values |= {"state": RunState.RUNNING, "stop_reason": run.stop_reason or StopReason.ERASED}
                    wakeups.wake_dispatcher()
            if any(getattr(run, name) != value for name, value in values.items()):
                store.update_run(run.pk, **values)
                count += 1
        return count + self._erase_run_searches(runs)

    def _erase_run_searches(self, runs: QuerySet[RecoveryRun]) -> int:
        """Erase a bare ID from the searches of runs, which the audit log shows. A preparing run needs its search."""
        count = 0
        has_id = self.mentions.as_filter(F("scope_label"), with_bare=True)
        for run in runs.filter(has_id).exclude(state=RunState.PREPARING).select_for_update(no_key=True):
            label = self.mentions.redact_search(run.scope_label)
            if label != run.scope_label:
                store.update_run(run.pk, scope=ERASED_SCOPE, scope_label=label)
                count += 1
        return count

    def erase_unused_patches(self, letter_ids: Iterable[UUID]) -> int:
        """Erase the payload edits (JSON Patches) of the recovery runs whose letters have all been purged.

        A patch contains corrected payload data, so it must not outlive the letters that it was written for. Only the
        runs that included one of `letter_ids` are checked.
        """
        run_ids = RecoveryItem.objects.filter(dead_letter_id__in=letter_ids).values("run")
        remaining = RecoveryItem.objects.filter(run=OuterRef("pk"), dead_letter_id__in=DeadLetter.objects.values("pk"))
        runs = RecoveryRun.objects.filter(~Exists(remaining), pk__in=run_ids)
        # A run that is still preparing may select more letters, so it keeps its patch.
        return runs.exclude(patch="").exclude(state=RunState.PREPARING).update(patch="")

    def erase_saved_views(self, views: QuerySet[SavedView]) -> int:
        """Delete the saved views that filter by the ID, and rename those that have the ID only in their name.

        A filter is not redacted, because it would then select other letters.
        """
        count = 0
        for view in self.find(views, "name", "query"):
            if self.mentions.are_in_filter(dict(parse_qsl(view.query))):
                deleted_count, _by_model = view.delete()
                count += deleted_count
            elif self.mentions.are_in(view.name):
                # The appended id keeps two redacted names apart.
                count += views.filter(pk=view.pk).update(name=f"{self.mentions.redact(view.name)[:40]} {view.pk}")
        return count

    def erase_lifted_holds(self, holds: QuerySet[LegalHold]) -> int:
        """Erase the ID from the subject and the reason of legal holds that are no longer in force."""
        lifted = holds.filter(lifted_at__isnull=False)
        count = self.erase_text(lifted, "reason")
        for hold in lifted.filter(subject_type=self.mentions.type, subject_id=self.mentions.id):
            count += holds.filter(pk=hold.pk).update(
                subject_id=ERASED, reason=self.mentions.redact(hold.reason, is_own=True)
            )
        return count

    def erase_audit_texts(self, texts: QuerySet[AuditText]) -> int:
        """Erase the ID from the comments and values in the audit log, except for letters under a legal hold."""
        held_entries = OperatorAction.objects.filter(IS_PROTECTED, text=OuterRef("pk"))
        texts = texts.exclude(Exists(held_entries))
        count = self.erase_text(texts, *AUDIT_FIELDS)
        # Whoever searched for a bare 42 was probably looking for the subject, and the log does not need the number.
        searches = Q(before__has_any_keys=SEARCH_KEYS) | Q(after__has_any_keys=SEARCH_KEYS)
        has_id = self.mentions.as_filter(join_columns(AuditText, "before", "after"), with_bare=True)
        for text in texts.filter(searches, has_id).select_for_update(of=["self"], no_key=True):
            before, after = self._redact_searches(text.before), self._redact_searches(text.after)
            if (before, after) != (text.before, text.after):
                count += AuditText.objects.filter(pk=text.pk).update(before=before, after=after)
        return count

    def _redact_searches(self, values: dict[str, Any] | None) -> dict[str, Any] | None:
        """Return the `before` or `after` of an audit entry without the ID in its searches."""
        if values is None:
            return None
        return values | {key: self.mentions.redact_search(values[key]) for key in SEARCH_KEYS if key in values}

    def erase_connector_states(self, states: QuerySet[ConnectorState]) -> int:
        # `warnings` maps the text of each warning to a time, and `redact` does not change the keys of a dictionary.
        for state in self.find(states, "warnings"):
            state.warnings = {self.mentions.redact(warning): at for warning, at in state.warnings.items()}
            state.save(update_fields=["warnings"])
        return self.erase_text(states, "last_error")

    def erase_delivery_log(self, entries: QuerySet[Any]) -> int:
        """Erase the subject from the delivery log entries of messages that have no letter.

        For example, the message has succeeded, or its letter was purged earlier. What happens to an entry depends on
        the subjects that its `failure_detail` lists:

        - It lists the erased subject. The entry's whole error is removed.
        - It lists the ID only under another type, such as order 42 rather than customer 42. The entry is unchanged.
        - It lists no subject with this ID. Mentions are replaced in `failure_message`, and a `failure_detail` that
          mentions the ID is cleared.
        """
        letters = DeadLetter.objects.filter(source_id=OuterRef("message_id"))
        versions = DeadLetterPayload.objects.filter(message_id=OuterRef("message_id"))
        entries = entries.filter(~Exists(letters), ~Exists(versions)).alias(types=get_subject_types(self.stored_id))
        count = entries.filter(types__contains=[self.mentions.type]).update(failure_message=None, failure_detail=None)
        # Continue with the entries that list no subject with this ID.
        entries = entries.filter(types=[])
        ids = [entry.pk for entry in self.find(entries, "failure_detail")]
        count += entries.filter(pk__in=ids).update(failure_detail=None)
        return count + self.erase_text(entries, "failure_message")

    def erase_attempts(self, messages: Sequence[tuple[UUID, str]]) -> int:
        """Remove the errors of these messages from the delivery log. Each message is `(message id, queue table)`."""
        count = 0
        for source in {source for _id, source in messages}:
            ids = [message_id for message_id, message_source in messages if message_source == source]
            entries = DeliveryLogEntry.objects.filter(message_id__in=ids, source=source)
            entries = entries.exclude(failure_message__isnull=True, failure_detail__isnull=True)
            count += entries.update(failure_message=None, failure_detail=None)
        return count


def get_subject_types(subject_id: str) -> Func:
    """Return an SQL expression for the subject types under which a row's `failure_detail` lists `subject_id`.

    For the ID "42", its value could be ["customer", "order"].
    """
    output_field = ArrayField(TextField())
    return Func(F("failure_detail"), Value(subject_id), function="deadletters_subject_types", output_field=output_field)


def list_messages(letter_ids: Sequence[UUID]) -> list[tuple[UUID, UUID, str]]:
    """Return the messages behind these letters, as `(letter id, message id, queue table)`.

    One letter can have several entries, because its message gets a new id after an edit, or if its id was reused.
    """
    letters = DeadLetter.objects.filter(pk__in=letter_ids)
    versions = DeadLetterPayload.objects.filter(dead_letter__in=letter_ids)
    return [
        *letters.values_list("pk", "source_id", "source_table"),
        *letters.exclude(original_id=None).values_list("pk", "original_id", "source_table"),  # type: ignore[list-item]
        *versions.values_list("dead_letter", "message_id", "dead_letter__source_table"),
        # For a letter from a broker, also look for the same message id in the inbox.
        *letters.filter(source_table=BROKER).values_list("pk", "source_id", Value(INBOX)),
    ]


def filter_by_group(rows: QuerySet[Any], field: str, groups: Sequence[FailureGroup]) -> QuerySet[Any]:
    """Return the rows whose JSON `field` contains the id or the title of one of the groups.

    Titles are searched too, because a notification that summarizes several alerts has no group ids.
    """
    # A title matters only if it was copied from the error message of the group's sample letter.
    titles = [group.title for group in groups if group.title and group.sample_message.startswith(group.title)]
    titles = [title.removesuffix(".") for title in titles]  # A notification leaves out the full stop.
    quotes = [
        *(str(group.pk) for group in groups),
        # A notification has the title between ": " and " in ". Escape that text for JSON, without the outer quotes.
        *(json.dumps(f": {title} in ", ensure_ascii=False)[1:-1] for title in titles),
    ]
    # Start with a condition that matches no row.
    is_quoted = Q(pk__in=[])
    for quote in quotes:
        is_quoted |= Q(text__contains=quote)
    rows = rows.alias(text=Cast(field, TextField()))
    return rows.filter(is_quoted)
