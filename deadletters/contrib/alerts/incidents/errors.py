"""Categorize a failure as an outage, a `Terminal` failure or an unexpected error.

The category decides when an incident becomes an emergency. `Categorizer` works on `LetterFacts`, the columns of a dead
letter that recovery policies match. For a message that is still queued, `load_queued_errors` computes the facts that
its letter would have, so that letters and queued messages are categorized in the same way.
"""

import json
import re
from collections.abc import Collection
from datetime import datetime
from functools import cache
from typing import NamedTuple
from uuid import UUID

from django.db.models import F, OuterRef, Subquery
from django.db.models.fields.json import KT

from deadletters.common.exceptions import MessageTooLarge, Unpublishable
from deadletters.common.failures.reasons import SourceReason
from deadletters.contents.errors.fingerprints import CUSTOM_KEY, Fingerprint, compute_fingerprint
from deadletters.contents.payloads.secrets import load_message_secrets
from deadletters.contrib.alerts.models import AlertRule, IncidentCategory
from deadletters.lifecycle.rules import RUNS_ONCE
from deadletters.live_queues.queries.messages import get_handler
from deadletters.models.letters import LetterFacts
from queues.core.classifiers import is_network_error
from queues.core.exceptions import ExchangeRefused, NoRoute, NotReady, TransactionMisuse
from queues.core.outcomes import OUTAGE_REASONS, Cause, FailureReason
from queues.core.sources import PERSPECTIVES
from queues.db import Row, fetch_all
from queues.drainer.delivery import WORKER_LOST_MESSAGE
from queues.models import StoredEvent
from queues.models.messages import MODELS
from queues.transports.routes import get_transport

_QUEUE_ERRORS = {cls.__name__ for cls in (ExchangeRefused, MessageTooLarge, TransactionMisuse, Unpublishable)}
"""The names of the exceptions that count as unexpected errors, although the queues store them as terminal.

The queues raise these themselves, so the application has not declared the failure permanent. The names have no module,
because the queues store their own exceptions without one.
"""

_TASK_EXCEPTIONS = (
    SourceReason.TASK_RAISED,
    SourceReason.FAILED_AFTER_RETRIES,
    SourceReason.MAX_RETRIES_EXCEEDED,
    SourceReason.RETRY_EXPIRED,
    SourceReason.TASK_REJECTED,
    SourceReason.EXCEPTION_LOGGED,
)
"""The reasons of a Celery task whose own code raised the letter's error. No classifier has seen such an error."""
_HTTP_ERROR_CLASS = re.compile(r"(?:HTTP(?:Status)?Error|ClientResponseError|TooManyRedirects)$")

# Returns a failure's cause, and whether a policy may recover it automatically. `awaits_error` means that the policy is
# not known until the error has been parsed. Until then, the failure counts as recoverable.
_POLICY_SQL = """
SELECT deadletters_get_cause(%(cause)s, %(failure_reason)s, %(source_reason)s) AS cause,
       p.is_automatic AND p.max_recoveries > 0 OR p.awaits_error AS may_recover
  FROM deadletters_evaluate_policy(%(facts)s) p
"""


class Categorizer:
    """Categorizes a failure as an outage, a `Terminal` failure or an unexpected error, for one rule.

    The category depends on the recovery policies, whose results are cached. So use a new instance for each check.
    """

    def __init__(self, rule: AlertRule) -> None:
        self.rule = rule
        self._evaluate_policy = cache(_evaluate_policy)

    def get_category(self, failure: LetterFacts, lane: str) -> IncidentCategory:
        # Two kinds of failure are stored as terminal without the application declaring them permanent: any exception
        # of a handler that may run only once, and the `_QUEUE_ERRORS`.
        is_unexpected = failure.source_reason == RUNS_ONCE or failure.error_class in _QUEUE_ERRORS
        if self._evaluate_policy(failure).cause == Cause.TERMINAL and not is_unexpected:
            return IncidentCategory.TERMINAL
        # A policy that recovers the failure automatically implies that it is expected to clear by itself.
        if failure.failure_reason in OUTAGE_REASONS or self.has_automatic_policy(failure):
            return IncidentCategory.OUTAGE
        if failure.source_reason in _TASK_EXCEPTIONS and is_network_error(
            failure.error_class or "", failure.error_code or ""
        ):
            return IncidentCategory.OUTAGE
        return IncidentCategory.OUTAGE if self.is_broken_endpoint(failure, lane) else IncidentCategory.ERROR

    def is_broken_endpoint(self, failure: LetterFacts, lane: str) -> bool:
        """Return True for an HTTP or connection error of a handler with its own backoff, which expects those."""
        handler = get_handler(failure.source_table, lane)
        if handler is None or not handler.backoff or self.rule.pages_for_every_message:
            return False
        is_http_error = "HTTP " in (failure.error_code or "") or _HTTP_ERROR_CLASS.search(failure.error_class or "")
        return bool(is_http_error) or failure.failure_reason in OUTAGE_REASONS

    def has_automatic_policy(self, failure: LetterFacts) -> bool:
        return bool(self._evaluate_policy(failure).may_recover)


def _evaluate_policy(failure: LetterFacts) -> Row:
    facts = failure._asdict()
    return fetch_all(_POLICY_SQL, {**facts, "facts": json.dumps(facts)})[0]


def get_letter_facts(row: Row) -> LetterFacts:
    """Build `LetterFacts` from the columns of `row` that have the same names as its fields."""
    return LetterFacts._make(getattr(row, name) for name in LetterFacts._fields)


def categorize_unreachable(destination: str) -> IncidentCategory:
    """Return the category for an outbox destination that cannot be reached.

    Normally, this is an outage. A missing or broken route does not clear by itself, so it is an unexpected error.
    """
    try:
        get_transport(destination)
    except NoRoute, NotReady:
        return IncidentCategory.ERROR
    return IncidentCategory.OUTAGE


class QueuedError(NamedTuple):
    """The last error of a queued message, described as if the message were already a dead letter.

    Attributes:
        text: The stored error text. It can contain secrets from the payload.
        fingerprint: The parsed error. Its title and message can contain secrets too, so show the result of
            `hide_secrets` instead.
        facts: The values on which recovery policies match.
    """

    message_id: UUID
    failing_since: datetime | None
    text: str
    fingerprint: Fingerprint
    facts: LetterFacts

    def hide_secrets(self) -> Fingerprint:
        """Return a fingerprint whose title and message are free of the payload's secrets. Reads the payload."""
        secrets = load_message_secrets(self.facts.source_table, [self.message_id])[self.message_id]
        text = secrets.hide(self.text)
        return compute_fingerprint(text, cause=self.facts.cause or "", reason=self.facts.failure_reason or 0)


def load_queued_errors(source: str, message_ids: Collection[UUID]) -> dict[UUID, QueuedError]:
    """Return the last error of each of these messages in the queue `source`, by message ID.

    A message that has left its queue is omitted. A message that has not failed has an empty `text`.
    """
    if not message_ids:
        return {}
    event_type = Subquery(StoredEvent.objects.filter(event_id=OuterRef("event_id")).values("event_type")[:1])
    messages = MODELS[source].objects.filter(pk__in=message_ids)
    rows = messages.annotate(
        type=event_type if source == PERSPECTIVES else F("message_type"),
        custom_key=KT(f"failure_detail__detail__{CUSTOM_KEY}"),
    ).values_list("pk", "type", "failing_since", "error", "failure_reason", "custom_key", named=True)
    load_secrets = cache(lambda: load_message_secrets(source, message_ids))  # Lazy, because it is rarely needed.

    def describe(row: Row) -> QueuedError:
        # Use the cause and the reason that the letter would get if this failure had been the last attempt.
        text = row.error or ""
        cause = Cause.ATTEMPTS_EXHAUSTED
        reason = row.failure_reason
        if reason == FailureReason.LEASE_EXPIRED:  # The worker was lost while it ran the message.
            text = WORKER_LOST_MESSAGE
            cause = Cause.WORKER_LOST
        elif reason in (None, FailureReason.UNKNOWN):
            reason = FailureReason.MAX_ATTEMPTS_EXCEEDED
        fingerprint = compute_fingerprint(
            text,
            cause=cause,
            reason=reason,
            message_type=row.type or "",
            custom_key=row.custom_key,
            hide=lambda part: load_secrets()[row.pk].hide(part),
        )
        facts = LetterFacts(
            source_table=source,
            message_type=row.type or "",
            cause=cause.value,
            failure_reason=int(reason),
            error_class=fingerprint.error_class,
            error_code=fingerprint.error_code,
        )
        return QueuedError(row.pk, row.failing_since, text, fingerprint, facts)

    return {row.pk: describe(row) for row in rows}
