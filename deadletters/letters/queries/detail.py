"""Load one letter and its related records, for the letter's page and for exports.

Start with `get_letter`. Errors can quote secrets from the letter's message, such as a password in its payload, so the
functions that load errors hide those values.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from datetime import datetime
from typing import Any, cast
from uuid import UUID

from django.contrib.postgres.fields import ArrayField
from django.db.models import Exists, F, Func, OuterRef, Q, QuerySet, Subquery, TextField
from django.db.models.fields.json import KT
from django.db.models.functions import Left

from deadletters.client.messaging.messages import EXPECTED_KEY
from deadletters.common.failures.failure import DEFAULT_LIMITS
from deadletters.common.stack_traces import MAX_TEXT_LENGTH
from deadletters.connectors import destinations
from deadletters.connectors.celery import task_queues
from deadletters.contents.payloads.letters import (
    CONTENT_COLUMNS,
    SMALL_BYTES,
    get_view_version,
    mask_letter,
    select_stored_size,
    with_contents,
)
from deadletters.contents.payloads.page_errors import PageLetter, hide_in_letter_error
from deadletters.contents.payloads.secrets import PAGE_SECONDS, load_letter_secrets
from deadletters.letters.actions import ACTIONS
from deadletters.letters.calls import CallChoice, describe_choices
from deadletters.letters.queries.versions import get_versions
from deadletters.models import (
    DeadLetter,
    DeadLetterPayload,
    DeadLetterSubject,
    FailureGroup,
    LetterSearchEntry,
    Note,
    Occurrence,
    OperatorAction,
    RecoveryItem,
    RecoveryStatus,
    RecoveryToken,
)
from deadletters.subjects.holds import LACKS_SUBJECTS
from queues.core.messages import as_uuid, stream_uuid
from queues.core.sources import ALL_STREAMS, INBOX, OUTBOX, PERSPECTIVES
from queues.masking.quoted import UNKNOWN_SECRETS, Secrets
from queues.masking.text import MASK
from queues.models import StoredEvent

MAX_OCCURRENCES = 50
MAX_NOTES = 100
MAX_SUBJECTS = 200
MAX_RUNS = 20
MANUAL_LINKS = Func("pk", function="deadletters_get_manual_links", output_field=ArrayField(TextField()))
"""The names of the other tasks in a letter's Celery workflow that no policy recovers automatically."""
_IS_EXPECTED = Q(failure_detail__contains={"detail": {EXPECTED_KEY: True}})


@dataclass(frozen=True, kw_only=True)
class LetterRecords:
    """The related records that a letter's page shows.

    Attributes:
        occurrences: The letter's latest failures.
        subjects: The orders, customers or other entities that the letter affects.
        lacks_subjects: A failure has named more subjects than were stored.
        versions: The versions of its payload, if that has been edited.
        items: The letter's entries in recovery runs.
        group: Its failure group, or None until a periodic job has created the group.
    """

    occurrences: Sequence[Occurrence] = ()
    subjects: Sequence[DeadLetterSubject] = ()
    lacks_subjects: bool = False
    versions: Sequence[DeadLetterPayload] = ()
    items: Sequence[RecoveryItem] = ()
    group: FailureGroup | None = None


def get_letter(dead_letter_id: UUID, *, lock: bool = False) -> DeadLetter:
    """Load a letter with its contents, ready to be displayed or passed to `mask_letter`.

    Never save the returned instance, because the secrets in its `error_text` have been replaced. It has these extra
    attributes:

    - `masked_view`: the letter's `MaskedLetter`.
    - `stream_name`: see `get_stream_name`.
    - `is_expected`: the Celery task lists the exception in its `throws` option.
    - `manual_links`: see `MANUAL_LINKS`.
    - `logged_warning`: the warning that the consumer logged during the latest confirmed recovery, or "".
    - `has_retried`: whether the consumer retried that recovery.

    With `lock`, the letter is locked until the transaction ends.

    Raises:
        DeadLetter.DoesNotExist: There is no such letter.
    """
    letters = with_contents(DeadLetter.objects.annotate(stream_name=Left(KT("metadata__stream"), MAX_TEXT_LENGTH)))
    letters = letters.annotate(is_expected=_IS_EXPECTED, manual_links=MANUAL_LINKS)
    latest_receipt = _select_latest_receipt()
    letters = letters.annotate(logged_warning=Subquery(latest_receipt.values("logged_warning")))
    retries = latest_receipt.annotate(has_retried=Q(retry_error__isnull=False)).values("has_retried")
    letters = letters.annotate(has_retried=Subquery(retries))
    if lock:
        letters = letters.select_for_update()
    letter: Any = letters.get(pk=dead_letter_id)
    letter.masked_view = PageLetter(copy(letter))  # The copy keeps the original error.
    letter.error_text = letter.masked_view.secrets.hide(letter.error_text)
    letter.logged_warning = letter.masked_view.secrets.hide(letter.logged_warning or "")
    # `refusal` says why the last recovery could not be sent or run. It is a property that reads `refused_token`.
    if letter.refusal:
        letter.refused_token.refusal_text = letter.masked_view.secrets.hide(letter.refusal)
    return cast(DeadLetter, letter)


def _select_latest_receipt() -> QuerySet[RecoveryToken]:
    receipts = RecoveryToken.objects.filter(dead_letter=OuterRef("pk"), confirmed_at__isnull=False)
    # "+ 0" makes PostgreSQL find the tokens by their letter, instead of scanning the primary key backwards.
    return receipts.order_by((F("pk") + 0).desc())[:1]


def has_reported_warning(letter: DeadLetter) -> bool:
    """Return True if `get_letter` would set `is_expected` or `logged_warning`. This does not read the payload."""
    letters = DeadLetter.objects.alias(logged_warning=Subquery(_select_latest_receipt().values("logged_warning")))
    return letters.filter(_IS_EXPECTED | Q(logged_warning__gt=""), pk=letter.pk).exists()


def get_letter_without_payload(dead_letter_id: UUID, *, lock: bool = False) -> DeadLetter:
    """Load a letter without its large content columns, and hide its secrets in `error_text`. Never save the result.

    Unlike `get_letter`, this adds no attributes, and does not hide secrets in `letter.refusal`, the reason why the
    last recovery could not be sent or run.
    """
    letters = DeadLetter.objects.defer(*CONTENT_COLUMNS)
    letter = (letters.select_for_update() if lock else letters).get(pk=dead_letter_id)
    letter.error_text = letter.error_text and hide_in_letter_error(letter.pk, letter.error_text)
    return letter


def get_notices(letter: DeadLetter) -> dict[str, Any]:
    """Return the information to show an operator before a letter is recovered, or while it is recovering.

    Returns:
        A dictionary with two keys:

        - "notices": Masked sentences, for example that the letter's queue has no consumer.
        - "new_route": The new queue of the letter's Celery task if its routing has changed, and otherwise None.
    """
    if letter.recovery_status == RecoveryStatus.RECOVERING:
        return {"notices": destinations.get_notices(letter), "new_route": None}
    # Notices apply only to an imported letter with a sendable message (`is_routable`) that can be recovered now.
    if not (letter.is_routable and ACTIONS["recover"].applies_to(letter)):
        return {"notices": [], "new_route": None}
    new_route = task_queues.find_new_route(letter) if letter.is_celery_task else None
    return {"notices": destinations.get_notices(letter), "new_route": new_route}


def get_call_choices(letter: DeadLetter) -> list[CallChoice]:
    """Return previews of a letter's task call, with its arguments matched by name and by position.

    An operator chooses between the two after a worker has refused the task because its parameters have changed. Without
    such a refusal, the list is empty. The letter must come from `get_letter`.
    """
    # `refused_token` is the token of the last recovery if that was refused. It has the task's current parameter names.
    new_parameters = letter.refused_token.refusal_parameters if letter.refused_token else None
    if new_parameters is None:
        return []
    return describe_choices(letter.message_type, mask_letter(letter), new_parameters, fits_by_name=letter.fits_by_name)


def get_secrets(letter: DeadLetter) -> Secrets:
    """Return the secret values in a letter's message, which must be hidden wherever its errors quote them.

    This makes no query if the letter comes from `get_letter`.
    """
    if not hasattr(letter, "masked_view"):
        letter = get_letter(letter.pk)
    return mask_letter(letter).secrets


def get_delivery(letter: DeadLetter) -> tuple[datetime | None, UUID | None, int | None]:
    """Return (time stored, event ID, event version) for the original message of a letter.

    An inbox letter has only the time. A perspective's letter can have all three. Every unknown value is None.
    """
    row = DeadLetter.objects.filter(pk=letter.pk)
    if letter.source_table == INBOX:
        with suppress(ValueError):  # Any SQL client can write letters, so the time may be invalid.
            received_at = row.values_list(KT("source_row__received_at"), flat=True).first()
            return datetime.fromisoformat(received_at or ""), None, None
    elif letter.source_table == PERSPECTIVES:
        event_id: Any = as_uuid(row.values_list(KT("envelope__event_id"), flat=True).first())
        events = StoredEvent.objects.filter(event_id=event_id).values_list("created_at", "event_id", "version")
        return events.first() or (None, event_id, None)
    return None, None, None


def list_other_letters(letter: DeadLetter, limit: int = 5) -> list[DeadLetter]:
    """Return the newest letters that were created for other messages carrying one of this letter's recovery tokens.

    A token identifies one recovery, and travels with the recovered message. If a different message fails with the same
    token, it becomes a separate letter, whose ID is stored in `RecoveryToken.other_letter_id`.
    """
    # This needs a recovery that went to another system, which only imported letters and outbox letters can have.
    if not (letter.recoveries_total and (letter.origin or letter.source_table == OUTBOX)):
        return []
    others = DeadLetter.objects.filter(pk__in=letter.tokens.values("other_letter_id"))
    return list(others.only("message_type").order_by("-pk")[:limit])


def get_stream_name(letter: DeadLetter, secrets: Secrets | None = None) -> str | None:
    """Return the name that the sender gave to a letter's stream, with `secrets` hidden, or None if there is none.

    The letter must be annotated with `stream_name` from its metadata, as in `get_letter`. A stream's ID is a hash of
    its name, so a name is ignored unless it hashes to `own_stream_id`, the stream to which the message was sent.
    `secrets` defaults to those of the letter's contents. The caller must still apply ordinary masking.
    """
    name = getattr(letter, "stream_name", None)
    if not name or as_uuid(name) or stream_uuid(name) != letter.own_stream_id:  # A UUID is an ID, not a name.
        return None
    return (secrets or mask_letter(letter).secrets).hide_in_name(name)


def get_stream_names(letter_ids: Iterable[UUID]) -> dict[UUID | None, str | None]:
    """Return the names of some letters' streams, by stream ID. See `get_stream_name`.

    A letter that is too large to read for a list gives no name, so pages show the stream's ID instead.
    """
    letters = DeadLetter.objects.filter(pk__in=list(letter_ids)).exclude(stream_id=ALL_STREAMS).only("stream_id")
    letters = letters.alias(size=select_stored_size("metadata")).filter(size__lte=SMALL_BYTES)
    entries = LetterSearchEntry.objects.filter(pk=OuterRef("pk"), rules_version=get_view_version(), has_secrets=False)
    rows = letters.annotate(stream_name=KT("metadata__stream"), has_no_secrets=Exists(entries))
    named_letters = [letter for letter in rows if letter.stream_name]
    unread_ids = [letter.pk for letter in named_letters if not letter.has_no_secrets]
    loaded = load_letter_secrets(unread_ids, PAGE_SECONDS, skip_large=True)
    names: dict[UUID | None, str | None] = {}
    for letter in named_letters:
        secrets = loaded.get(letter.pk, Secrets())
        # Only some letters of a stream may have the masked value, so a masked name is not replaced.
        if secrets is not UNKNOWN_SECRETS and MASK not in (names.get(letter.stream_id) or ""):
            names[letter.stream_id] = get_stream_name(letter, secrets)
    return names


def get_last_actor(letter: DeadLetter) -> str:
    """Return the name of the user who is responsible for a letter's current state, or "" if there is none.

    - For a recovering or recovered letter, this is the user who started the recovery.
    - For a letter that is held by its group, it is the user who last changed the group.
    - For any other letter, it is the user who last changed the letter.
    """
    if letter.recovery_status in (RecoveryStatus.RECOVERING, RecoveryStatus.RECOVERED):
        return letter.occurrences.order_by("number").values_list("recovery_actor", flat=True).last() or ""
    target = Q(group_id=letter.held_by_group) if letter.held_by_group else Q(dead_letter_id=letter.pk)
    changes = OperatorAction.objects.filter(target, action__in=("triage", "edit", "restore")).order_by("at", "id")
    return changes.values_list("actor", flat=True).last() or ""


def get_records(letter: DeadLetter) -> LetterRecords:
    """Load the related records for a letter's page, with one bounded query for each type of record."""
    items = RecoveryItem.objects.filter(dead_letter_id=letter.pk).select_related("run").defer("run__patch")
    groups = FailureGroup.objects.filter(
        fingerprints__fingerprint=letter.error_fingerprint or "",
        fingerprints__version=letter.error_fingerprint_version or 1,
    )
    subjects = get_subjects(letter)
    is_full = len(subjects) >= DEFAULT_LIMITS.subjects
    return LetterRecords(
        occurrences=get_occurrences(letter),
        subjects=subjects,
        lacks_subjects=is_full and DeadLetter.objects.filter(LACKS_SUBJECTS, pk=letter.pk).exists(),
        versions=get_versions(letter),
        items=list(items.order_by("-run__created_at")[:MAX_RUNS]),
        group=groups.first(),
    )


def get_occurrences(letter: DeadLetter) -> Sequence[Occurrence]:
    """Return the letter's latest occurrences, newest first, without the letter's secrets in their errors."""
    secrets = get_secrets(letter)
    occurrences = list(letter.occurrences.defer("failure_detail").order_by("-number")[:MAX_OCCURRENCES])
    for occurrence in occurrences:
        if occurrence.error_text:
            occurrence.error_text = secrets.hide(occurrence.error_text)
        if occurrence.last_reported_error:
            occurrence.last_reported_error = secrets.hide(occurrence.last_reported_error)
    return occurrences


def get_notes(**target: object) -> Sequence[Note]:
    """Return the latest notes on one target, newest first. Pass `dead_letter=`, `group=` or `subject_key=`."""
    return list(Note.objects.filter(**target).order_by("-written_at", "-id")[:MAX_NOTES])


def get_subjects(letter: DeadLetter) -> Sequence[DeadLetterSubject]:
    """Return the letter's subjects in the order that the handler reported them."""
    return list(letter.subjects.order_by("position")[:MAX_SUBJECTS])
