"""Keep the `destination` of imported letters up to date, and check the destinations that operators choose.

A letter's destination is computed from its `Route`: an operator's choice, the queue where the message failed, the
connector's `destinations` option, or a guess. The result is stored in a column, because lists, policies and the outbox
read it in SQL.

The stored value goes out of date when the `destinations` option changes. It is therefore recomputed by the next import,
before a recovery run selects its letters, and before a letter is shown or sent.

A letter's `origin` is a JSON object with the facts of its import, including the route. It is None for a letter of the
built-in queues. A letter's `source_table` is the name of its connector.
"""

import json
from collections.abc import Collection, Sequence
from itertools import batched
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import F, Q, QuerySet, TextField, Value
from django.db.models.fields.json import KT
from django.db.models.functions import Coalesce
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.audit.log import Actor
from deadletters.base.exceptions import field_error
from deadletters.client.messaging.messages import MOVES_CHECK
from deadletters.common import typed_json
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.connectors.base import Connector, ConnectorError, Route
from deadletters.connectors.brokers import BrokerConnector
from deadletters.connectors.celery.task_queues import find_consumed
from deadletters.connectors.importing.evidence import save_warnings
from deadletters.connectors.refusals import release_rerouted
from deadletters.connectors.registry import get_connectors, load_all_connectors
from deadletters.lifecycle.decisions import apply_policies
from deadletters.models import ConnectorState, DeadLetter, RecoveryStatus, SourceWorker
from deadletters.models.letters import IS_ROUTABLE
from queues.db import fetch_all
from queues.masking.text import mask_text

BATCH_SIZE = 500
MAX_REFRESHED_PER_IMPORT = 5_000
RECENT_LETTERS = 1_000
MAX_NAMED_QUEUES = 20
COLUMNS = ("destination", "origin", "warnings", "row_version")
"""The fields to save after `decide`. The caller increments `row_version` itself."""

DEFAULT_EXCHANGE_NOTICE = gettext_noop(
    "A recovery arrives through the default exchange, with its original routing key. If the consumer retries by "
    "publishing to the exchange and routing key of the delivery, that retry is lost."
)
UNNAMED_NOTICE = gettext_noop(
    "The names of some arguments were not recorded when the task failed. These arguments are not masked by name, and "
    "no worker can check them. Make sure that the task still takes them in the same order."
)
REROUTED_WARNING = LetterWarning(
    WarningCode.MAY_NOT_RETURN,
    "Its destination has changed since the import. If it fails there, it may not return.",
)

_SENT_STATUSES = (RecoveryStatus.RECOVERING, RecoveryStatus.RECOVERED)


def decide(letter: DeadLetter, choice: str | None = None) -> None:
    """Recompute a letter's `destination`, route and route warning in memory, without saving the letter.

    Does nothing if the letter was not imported, can never be sent, or is recovering or recovered.

    Args:
        letter: The letter to update.
        choice: The queue that an operator has chosen. "" removes an earlier choice, and None keeps it.
    """
    if letter.origin is None or letter.recovery_status in _SENT_STATUSES or not letter.is_routable:
        return
    connector = get_connectors().get(letter.source_table)
    route = Route.load(letter.origin.get("route"), letter.destination)
    warnings = letter.warnings or []
    # The digests differ if the `destinations` option has changed since the route was computed.
    if isinstance(connector, BrokerConnector) and route.rules_digest != connector.rules_digest:
        metadata = json.loads(letter.metadata)
        dead_letter_queue = letter.origin.get("imported_from", "")
        headers, properties = (typed_json.decode(metadata.get(name, {})) for name in ("headers", "properties"))
        previous_doubt = route.doubt
        route = connector.update_route(route, dead_letter_queue, headers, properties)
        # `doubt` is the text of the warning that the destination may be wrong. Drop a warning with outdated text.
        if route.doubt != previous_doubt:
            warnings = _remove_route_warnings(warnings)
    elif choice is None:  # Neither the option nor the operator's choice has changed.
        return
    if choice is not None:
        route = route._replace(chosen=choice)

    letter.warnings = _update_route_warnings(warnings, route) or None
    letter.origin = letter.origin | {"route": route.as_json()}
    # Use the route as it is stored, because `as_json` truncates long values.
    letter.destination = Route(**letter.origin["route"]).destination


def _select_rerouted(letters: QuerySet[DeadLetter]) -> QuerySet[DeadLetter]:
    """Return the letters of broker connectors whose destination has changed since their import."""
    brokers = [name for name, connector in get_connectors().items() if isinstance(connector, BrokerConnector)]
    imported = Coalesce(KT("origin__route__imported"), Value(""), output_field=TextField())
    letters = letters.filter(source_table__in=brokers, origin__has_key="route").alias(imported=imported)
    return letters.exclude(imported=F("destination"))


def warn_of_rerouting(letters: QuerySet[DeadLetter]) -> None:
    """Add `REROUTED_WARNING` to the broker letters whose destination has changed since their import.

    The import checks whether a message would return to the dashboard if it failed again in its destination. That check
    says nothing about a new destination.

    Locks the letters that it changes, and skips those that are already locked.
    """
    unwarned = Q(warnings__isnull=True) | ~Q(warnings__contains=[{"code": WarningCode.MAY_NOT_RETURN}])
    letters = _select_rerouted(letters).filter(unwarned).only("warnings", "row_version", "source_table")
    if rerouted := list(letters.select_for_update(skip_locked=True)):
        for letter in rerouted:
            # Whether this warning stops automatic recovery depends on `has_receipts`.
            has_receipts = get_connectors()[letter.source_table].sends_receipts
            warning = REROUTED_WARNING._asdict() | {"since": timezone.now().isoformat(), "has_receipts": has_receipts}
            letter.warnings = [*(letter.warnings or ()), warning]
        save_warnings(rerouted)


def _update_route_warnings(warnings: list[dict[str, Any]], route: Route) -> list[dict[str, Any]]:
    """Return `warnings` with the warning about an uncertain destination added or removed, as `route` requires.

    An existing route warning that still applies is kept unchanged.
    """
    other_warnings = _remove_route_warnings(warnings)
    if route.doubt and not route.warnings:  # An operator or the `destinations` option has settled the doubt.
        return other_warnings
    has_route_warning = warnings != other_warnings
    if has_route_warning:
        return warnings
    route_warnings = [warning._asdict() | {"since": timezone.now().isoformat()} for warning in route.warnings]
    return [*route_warnings, *other_warnings]


def _remove_route_warnings(warnings: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [warning for warning in warnings if warning["code"] != WarningCode.ROUTE]


def refresh(letters: QuerySet[DeadLetter], limit: int | None = None) -> int:
    """Recompute and save the destinations that a change to the `destinations` option may have made out of date.

    A letter with a new destination or warning gets a new `row_version`, so a recovery run that previewed the old values
    skips it. Locks the letters, and skips any that another transaction has locked.

    Returns:
        The number of outdated letters that were found, which is at most `limit`.
    """
    # A letter is outdated if its route was computed with another version of its connector's `destinations` option.
    is_outdated = Q(pk__in=[])
    for name, connector in get_connectors().items():
        if isinstance(connector, BrokerConnector):
            is_current = Q(origin__contains={"route": {"rules_digest": connector.rules_digest}})
            is_outdated |= Q(source_table=name) & ~is_current
    # The option matters only if the queue where the message failed is unknown or in doubt, or no route is stored.
    is_uncertain = (
        ~Q(origin__route__has_key="failed_in") | Q(origin__route__has_key="doubt") | ~Q(origin__has_key="route")
    )
    # `IS_ROUTABLE` leaves out the letters that can never be sent.
    outdated = letters.filter(is_outdated, is_uncertain, IS_ROUTABLE).exclude(recovery_status__in=_SENT_STATUSES)
    letter_ids = list(outdated.order_by().values_list("pk", flat=True)[:limit])
    for batch in batched(letter_ids, BATCH_SIZE):
        _refresh_batch(batch)
    return len(letter_ids)


@transaction.atomic
def _refresh_batch(letter_ids: Sequence[UUID]) -> None:
    """Lock some letters, and save their recomputed destinations.

    Policies are then applied again to the changed letters. A letter that is held because its recovery was refused is
    released, if the recovery may succeed in the new destination.
    """
    batch = DeadLetter.objects.filter(pk__in=letter_ids).only(*COLUMNS, "source_table", "recovery_status", "metadata")
    letters = list(batch.select_for_update(skip_locked=True))
    changed_ids: list[UUID] = []
    old_destinations = {letter.pk: letter.destination for letter in letters}
    for letter in letters:
        before = letter.destination, letter.warnings
        decide(letter)
        if before != (letter.destination, letter.warnings):
            letter.row_version += 1
            changed_ids.append(letter.pk)
    DeadLetter.objects.bulk_update(letters, ["destination", "origin"])
    save_warnings(letters)
    apply_policies(changed_ids)
    rerouted_ids = [letter.pk for letter in letters if letter.destination not in (None, old_destinations[letter.pk])]
    release_rerouted(rerouted_ids, Actor(name="configuration"))


def refresh_source(connector: Connector) -> None:
    """Update up to `MAX_REFRESHED_PER_IMPORT` of a connector's letters, if its `destinations` option has changed.

    Once a call finds no outdated letter, it saves the option's hash in `ConnectorState`, and later calls do nothing.
    """
    if isinstance(connector, BrokerConnector):
        state = ConnectorState.objects.filter(name=connector.name).exclude(rules_digest=connector.rules_digest)
        letters = DeadLetter.objects.filter(source_table=connector.name)
        if state.exists():
            # While the update is under way, save "" instead of a hash. It matches no version of the option, so the
            # update also continues if the option is changed back to its old value.
            outdated_count = refresh(letters, MAX_REFRESHED_PER_IMPORT)
            state.update(rules_digest="" if outdated_count else connector.rules_digest)


def list_known_queues(source: str, wanted: str = "") -> list[str]:
    """Return the queues that an operator can choose as the destination of a source's letters.

    These are the queues that the connector lists, and the queues where the source's recent letters failed.

    `wanted` is a queue that the operator has asked for. The connector's list may be incomplete, so `wanted` is added if
    a live worker consumes it.
    """
    connector = load_all_connectors().get(source)
    if connector is None or not connector.supports_edits:
        return []
    letters = DeadLetter.objects.filter(source_table=source).newest_first()[:RECENT_LETTERS]
    rows = letters.values_list("origin__route", "destination")
    routes = (Route.load(stored, destination) for stored, destination in rows)
    queues = {*connector.list_queues(), *(route.failed_in or route.guess for route in routes)}
    if wanted and wanted not in queues and wanted.isprintable():
        queues.update(queue for _source, queue in find_consumed([source], [wanted]))
    return sorted(queues - {""})


def check_choice(sources: Collection[str] | None, destination: str) -> None:
    """Validate the `destination` that an operator has chosen for letters from `sources`.

    Raises:
        ValidationError: There is not exactly one source, or `list_known_queues` does not include the destination.
    """
    if not sources or len(sources) > 1:
        raise field_error("destination", _("can be chosen only for letters of one source"))
    known_queues = list_known_queues(next(iter(sources)), destination)
    if destination not in known_queues:
        names = ", ".join(map(mask_text, known_queues[:MAX_NAMED_QUEUES])) or _("none")
        raise field_error("destination", _("must be a known queue of the source (%(names)s)") % {"names": names})


def get_notices(letter: DeadLetter) -> list[str]:
    """Return notices for an operator about sending a letter now, for example that its queue has no consumer.

    Secrets in the texts are masked. Unlike warnings, notices are not stored and do not stop automatic recovery.
    """
    if not (letter.origin and letter.destination):
        return []
    connector = load_all_connectors().get(letter.source_table)
    if not connector:
        return []
    notices: list[str] = []
    is_recovering = letter.recovery_status == RecoveryStatus.RECOVERING
    try:
        if connector.find_unconsumed([letter.destination]):
            notices.append(
                _("Nobody consumes the queue “%(queue)s”. Start a consumer. Hold cancels an unsent recovery.")
                if is_recovering
                else _("Nobody consumes the queue “%(queue)s”. Start a consumer, or choose another destination.")
            )
    except ConnectorError:
        notices.append(_("The consumers of the queue “%(queue)s” could not be checked."))
    notices = [notice % {"queue": mask_text(letter.destination)} for notice in notices]
    # After a task's parameters have changed, a stored argument can end up in a different parameter. Only the workers
    # that list `MOVES_CHECK` in their `checks` detect this and wait for an operator's consent.
    workers = SourceWorker.objects.live().filter(source=letter.source_table)
    if letter.is_celery_task and workers.exclude(checks__contains=[MOVES_CHECK]).exists():
        notices.append(_("A worker does not check whether changes to the task's parameters move an argument."))
    # `keeps_routing_key`: RabbitMQ would redeliver the message with its original routing key, not the queue's name.
    # `has_unnamed_arguments`: the task may have positional arguments whose parameter names were not recorded.
    sql = """
        SELECT deadletters_keeps_routing_key(metadata, origin, destination),
               deadletters_has_unnamed_arguments(metadata, origin, envelope)
          FROM wh_dead_letters WHERE dead_letter_id = %s
    """
    keeps_routing_key, has_unnamed_arguments = next(iter(fetch_all(sql, [letter.pk])), (False, False))
    if has_unnamed_arguments:
        notices.append(_(UNNAMED_NOTICE))
    if connector.uses_default_exchange and keeps_routing_key:
        notices.append(_(DEFAULT_EXCHANGE_NOTICE))
    return notices
