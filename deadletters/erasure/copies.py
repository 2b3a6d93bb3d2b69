"""Erase what other tables have copied from a subject's letters.

Each `erase_` method takes one batch of rows, and returns the number that it changed. Rows that belong to a letter which
stays, or to a legal hold, are left alone. The erasure's last steps find and report them.
"""

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any
from urllib.parse import parse_qsl
from uuid import UUID

from django.contrib.postgres.fields import ArrayField
from django.db.models import Exists, F, Func, JSONField, OuterRef, Q, QuerySet, TextField, Value
from django.db.models.functions import Cast

from deadletters.base import wakeups
from deadletters.common.json_text import dump_json
from deadletters.contents.subjects.holds import IS_PROTECTED
from deadletters.contents.subjects.queries import get_subject_key
from deadletters.erasure.mentions import Mentions, join_columns
from deadletters.models import (
    AuditText,
    ConnectorState,
    DeadLetter,
    DeadLetterPayload,
    DeadLetterSubject,
    FailureGroup,
    GroupAlias,
    IdempotencyKey,
    LegalHold,
    Note,
    OperatorAction,
    RecoveryItem,
    RecoveryRun,
    RunState,
    SavedView,
)
from deadletters.models.activity import ERASED
from deadletters.models.alerts import ALERT_MESSAGE_TYPE
from deadletters.models.run_reasons import StopReason
from deadletters.recovery import store
from deadletters.reports.exports.letters import NOTE
from deadletters.triage.groups import regrouping, rollup
from queues.core.sources import BROKER, INBOX
from queues.db import fetch_all
from queues.models import DeliveryLogEntry, OutboxMessage

GROUP_FIELDS = ("title", "pattern", "location", "message_type", "sample_line", "sample_message", "ticket", "runbook")
ERASED_ALERT = {"title": "Check Deadletters", "body": "The text of this notification was erased.", "link": ""}
ERASED_SCOPE = {"erased": True}
"""Not a valid scope, so it selects nothing. A filter without its subject would select other letters."""

_STRUCTURAL_KEY = re.compile(r"(.*_)?(id|ids|at)|by|state|kind|outcome")


class Copies:
    """The copies of one subject's data."""

    def __init__(self, mentions: Mentions) -> None:
        self.mentions = mentions
        # The subject itself, if letters of it stay, and the subjects of other types that have the same ID.
        self.same_id_links = DeadLetterSubject.objects.filter(id__iexact=mentions.id)

    def find(self, rows: QuerySet[Any], *fields: str) -> Iterator[Any]:
        """Lock and yield the rows that mention the ID in one of the fields."""
        text = join_columns(rows.model, *fields)
        candidates = rows.filter(self.mentions.as_filter(text)).annotate(searched_text=text).only(*fields)
        return (
            row
            for row in candidates.select_for_update(of=["self"], no_key=True)
            if self.mentions.are_in(row.searched_text)
        )

    def erase_text(self, rows: QuerySet[Any], *fields: str) -> int:
        """Replace the ID in these fields, and keep the rest of their text."""
        count = 0
        for row in self.find(rows, *fields):
            values = {name: self.mentions.redact(getattr(row, name)) for name in fields}
            for name in fields:
                if max_length := rows.model._meta.get_field(name).max_length:
                    values[name] = values[name][:max_length]
            if changes := {name: value for name, value in values.items() if value != getattr(row, name)}:
                count += rows.model._base_manager.filter(pk=row.pk).update(**changes)
        return count

    def erase_subject(self) -> None:
        """Delete the notes on the subject and its counts, unless it still has letters."""
        fetch_all("SELECT pg_advisory_xact_lock(hashtext('deadletters_roll_up_subjects'))", [])
        key = get_subject_key(self.mentions.type, self.mentions.id)
        fetch_all("SELECT deadletters_forget_subjects(%s)", [[key]])
        if not DeadLetterSubject.objects.filter(subject_key=key).exists():
            notes = Note.objects.filter(subject_key=key)
            self.erase_responses_about([], list(notes))
            notes.delete()

    def erase_groups(self, groups: QuerySet[FailureGroup]) -> int:
        regrouping.lock_grouping()  # A roll-up may be creating a group from a letter that has just been purged.
        ids = list(groups.select_for_update(no_key=True).values_list("pk", flat=True))
        rollup.replace_samples(ids)
        groups = groups.exclude(Exists(self.same_id_links.filter(dead_letter=OuterRef("sample_letter_id"))))
        return self.erase_text(groups.exclude(_is_group_held("pk")), *GROUP_FIELDS)

    def erase_merged_groups(self, aliases: QuerySet[GroupAlias]) -> int:
        count = 0
        for alias in aliases.filter(snapshot__isnull=False).select_for_update():
            snapshot: Any = alias.snapshot
            (group,) = json.loads(snapshot["group"])
            fields = group["fields"]
            redacted = {name: self.mentions.redact(fields[name]) for name in GROUP_FIELDS if name in fields}
            has_mention = fields != fields | redacted
            if has_mention and not self.same_id_links.filter(dead_letter=fields["sample_letter_id"]):
                snapshot["group"] = json.dumps([{**group, "fields": {**fields, **redacted, "search_text": None}}])
                alias.save(update_fields=["snapshot"])
                count += 1
        return count

    def erase_notes(self, notes: QuerySet[Note]) -> int:
        regrouping.lock_grouping()  # A split may be copying the notes of a group.
        held_links = DeadLetterSubject.objects.filter(IS_PROTECTED, subject_key=OuterRef("subject_key"))
        notes = (
            notes.exclude(IS_PROTECTED)
            .exclude(_is_group_held("group"))
            .exclude(Exists(held_links))
            .exclude(Exists(self.same_id_links.filter(dead_letter=OuterRef("dead_letter"))))
            .exclude(Exists(self.same_id_links.filter(subject_key=OuterRef("subject_key"))))
        )
        return self.erase_text(notes, "text")

    def erase_latest_notes(self, letters: QuerySet[DeadLetter]) -> int:
        letters = letters.exclude(operator_notes=None, operator_actor=None).exclude(IS_PROTECTED)
        letters = letters.exclude(Exists(self.same_id_links.filter(dead_letter=OuterRef("pk"))))
        return self.erase_text(letters.order_by("pk"), "operator_notes", "operator_actor")

    def erase_runs(self, runs: QuerySet[RecoveryRun]) -> int:
        """Erase scopes and patches. A run that has selected its letters continues, unless it has lost its patch."""
        count = 0
        text_fields = ("reason", "stop_params", "warnings")
        for run in self.find(runs, "scope", "scope_label", "patch", *text_fields):
            values = {name: self.mentions.redact(getattr(run, name)) for name in text_fields}
            terms = run.scope.get("filter")
            selects_by_id = isinstance(terms, dict) and self.mentions.are_in_filter(terms)
            if selects_by_id:
                values |= {"scope": ERASED_SCOPE, "scope_label": "Letters of an erased subject"}
            elif not terms:
                values["scope_label"] = self.mentions.redact(run.scope_label)
            is_preparing = run.state == RunState.PREPARING
            if (selects_by_id and (run.patch or is_preparing)) or self.mentions.are_in(run.patch):
                values["patch"] = ""
                if not run.has_ended:  # The dispatcher skips the waiting items, and ends the run.
                    values |= {"state": RunState.RUNNING, "stop_reason": run.stop_reason or StopReason.ERASED}
                    wakeups.wake_dispatcher()
            if any(getattr(run, name) != value for name, value in values.items()):
                store.update_run(run.pk, **values)
                count += 1
        return count

    def erase_unused_patches(self, letter_ids: Iterable[UUID]) -> int:
        """Erase the patches of the runs whose last letters these were, because a patch holds their corrected data."""
        run_ids = RecoveryItem.objects.filter(dead_letter_id__in=letter_ids).values("run")
        remaining = RecoveryItem.objects.filter(run=OuterRef("pk"), dead_letter_id__in=DeadLetter.objects.values("pk"))
        runs = RecoveryRun.objects.filter(~Exists(remaining), pk__in=run_ids)
        return runs.exclude(patch="").exclude(state=RunState.PREPARING).update(patch="")

    def erase_saved_views(self, views: QuerySet[SavedView]) -> int:
        """Delete the views that select by the ID, because they would select other letters without it."""
        count = 0
        for view in self.find(views, "name", "query"):
            if self.mentions.are_in_filter(dict(parse_qsl(view.query))):
                deleted_count, _by_model = view.delete()
                count += deleted_count
            elif self.mentions.are_in(view.name):
                count += views.filter(pk=view.pk).update(name=f"{self.mentions.redact(view.name)[:40]} {view.pk}")
        return count

    def erase_lifted_holds(self, holds: QuerySet[LegalHold]) -> int:
        lifted = holds.filter(lifted_at__isnull=False)
        count = self.erase_text(lifted, "reason")
        for hold in lifted.filter(subject_type=self.mentions.type, subject_id=self.mentions.id):
            count += holds.filter(pk=hold.pk).update(
                subject_id=ERASED, reason=self.mentions.redact_comment(hold.reason)
            )
        return count

    def erase_audit_texts(self, texts: QuerySet[AuditText]) -> int:
        held_entries = OperatorAction.objects.filter(IS_PROTECTED, text=OuterRef("pk"))
        return self.erase_text(texts.exclude(Exists(held_entries)), "before", "after", "reason")

    def erase_connector_states(self, states: QuerySet[ConnectorState]) -> int:
        for state in self.find(states, "warnings"):  # The sentences are the keys.
            state.warnings = {self.mentions.redact(warning): at for warning, at in state.warnings.items()}
            state.save(update_fields=["warnings"])
        return self.erase_text(states, "last_error")

    def erase_delivery_log(self, entries: QuerySet[Any]) -> int:
        """Erase the errors of attempts whose message has no letter, because it succeeded or was purged earlier."""
        letters = DeadLetter.objects.filter(source_id=OuterRef("message_id"))
        versions = DeadLetterPayload.objects.filter(message_id=OuterRef("message_id"))
        entries = entries.filter(~Exists(letters), ~Exists(versions)).alias(types=get_subject_types(self.mentions.id))
        count = entries.filter(types__contains=[self.mentions.type]).update(failure_message=None, failure_detail=None)
        entries = entries.filter(types=[])  # The others belong to another type of subject.
        ids = [entry.pk for entry in self.find(entries, "failure_detail")]
        count += entries.filter(pk__in=ids).update(failure_detail=None)
        return count + self.erase_text(entries, "failure_message")

    def erase_attempts(self, messages: Sequence[tuple[UUID, str]]) -> int:
        """Erase the errors in the delivery log for the `list_messages` of letters that have been purged."""
        count = 0
        for source in {source for _id, source in messages}:
            ids = [message_id for message_id, message_source in messages if message_source == source]
            entries = DeliveryLogEntry.objects.filter(message_id__in=ids, source=source)
            entries = entries.exclude(failure_message__isnull=True, failure_detail__isnull=True)
            count += entries.update(failure_message=None, failure_detail=None)
        return count

    def erase_queued_alerts(self, messages: QuerySet[OutboxMessage]) -> int:
        alerts = messages.filter(message_type=ALERT_MESSAGE_TYPE)
        return _erase_alerts(alerts.filter(pk__in=[alert.pk for alert in self.find(alerts, "event_data")]))

    def erase_alerts_about(self, groups: Sequence[FailureGroup]) -> int:
        """Erase the queued notifications that quote the samples of these groups."""
        alerts = OutboxMessage.objects.filter(message_type=ALERT_MESSAGE_TYPE)
        return _erase_alerts(filter_by_group(alerts, "event_data", groups))

    def erase_responses(self, responses: QuerySet[IdempotencyKey]) -> int:
        return _erase_responses(list(self.find(responses, "content")))

    def erase_responses_about(self, groups: Sequence[FailureGroup], notes: Sequence[Note]) -> int:
        """Erase the stored API responses that quote the samples of these groups, or these notes."""
        responses = IdempotencyKey.objects.all()
        about_notes = responses.filter(content__in=[dump_json(NOTE.serialize(note)) for note in notes])
        return _erase_responses([*filter_by_group(responses, "content", groups), *about_notes])


def get_subject_types(subject_id: str) -> Func:
    """Return the types under which a row's `failure_detail` names a subject with this ID."""
    output_field = ArrayField(TextField())
    return Func(F("failure_detail"), Value(subject_id), function="deadletters_subject_types", output_field=output_field)


def list_messages(letter_ids: Sequence[UUID]) -> list[tuple[UUID, UUID, str]]:
    """Return `(letter id, message id, queue table)` for each id under which a letter's message was delivered."""
    letters = DeadLetter.objects.filter(pk__in=letter_ids)
    versions = DeadLetterPayload.objects.filter(dead_letter__in=letter_ids)
    return [
        *letters.values_list("pk", "source_id", "source_table"),
        *versions.values_list("dead_letter", "message_id", "dead_letter__source_table"),
        *letters.filter(source_table=BROKER).values_list("pk", "source_id", Value(INBOX)),
    ]


def filter_by_group(rows: QuerySet[Any], field: str, groups: Sequence[FailureGroup]) -> QuerySet[Any]:
    """Keep the rows whose JSON field quotes one of the groups. A summary of alerts has their titles, but no ids."""
    titles = [group.title for group in groups if group.title and group.sample_message.startswith(group.title)]
    titles += [title.removesuffix(".") for title in titles]  # Notifications from before 0.3.0 have the full stop.
    quotes = [
        *(str(group.pk) for group in groups),
        *(json.dumps(f": {title} in ", ensure_ascii=False)[1:-1] for title in titles),
    ]
    is_quoted = Q(pk__in=[])
    for quote in quotes:
        is_quoted |= Q(text__contains=quote)
    rows = rows.alias(text=Cast(field, TextField()))
    return rows.filter(is_quoted)


def _is_group_held(field: str) -> Exists:
    """Return the condition that the group in a row's field, or one that was merged into it, is under a legal hold."""
    merged_ids = GroupAlias.objects.filter(group=OuterRef(OuterRef(field))).values("alias")
    return Exists(LegalHold.objects.filter(Q(group_id=OuterRef(field)) | Q(group_id__in=merged_ids), lifted_at=None))


def _erase_alerts(alerts: QuerySet[OutboxMessage]) -> int:
    """Replace the text of notifications. They are still true, so they are sent, with their key for a pager."""
    event_data = Func("event_data", Value(ERASED_ALERT, JSONField()), template="%(expressions)s", arg_joiner=" || ")
    return alerts.update(event_data=event_data, envelope_raw=None, envelope_bytes=len(json.dumps(ERASED_ALERT)))


def _erase_responses(responses: Sequence[IdempotencyKey]) -> int:
    """Keep the status, shape and ids of each response, so that a repeated request is still not performed again."""

    def erase(value: Any, key: str = "") -> Any:
        if isinstance(value, dict):
            return {name: erase(item, name) for name, item in value.items()}
        if isinstance(value, list):
            return [erase(item, key) for item in value]
        if value and isinstance(value, str) and not _STRUCTURAL_KEY.fullmatch(key):
            return ERASED
        return value

    for response in responses:
        response.content = json.dumps(erase(json.loads(response.content)))
    return IdempotencyKey.objects.bulk_update(responses, ["content"])
