"""Convert a message from a dead-letter queue to an `ImportedMessage`, with its destination and warnings.

Three objects describe an imported message:

- `Reading`: the original message, extracted from a team's custom format for dead letters. For example, the body may be
  an envelope that wraps the original. The options `header_names` and `envelope_reader` describe that format.
- `Diagnosis`: the error, queue and routing keys that the message's headers record.
- `Route`: the candidates for the letter's destination. At import, the queue where the message failed comes first,
  then the queue from the `destinations` option, and then a guess.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from deadletters.client.messaging.messages import get_own_token
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.common.redelivery import remove_failure_headers
from deadletters.connectors import TOKEN_HEADER, ImportedMessage
from deadletters.connectors.base import Route
from deadletters.connectors.brokers import BrokerConnector
from deadletters.connectors.celery.broker_tasks import get_task_id, identify_task
from deadletters.contrib.frameworks import dramatiq, get_message_type
from deadletters.contrib.frameworks.custom import CustomFormat, Reading
from deadletters.contrib.frameworks.reports import parse_epoch
from deadletters.contrib.rabbitmq import wire
from deadletters.contrib.rabbitmq.headers import Diagnosis, diagnose, has_retry_loop
from deadletters.contrib.rabbitmq.session import Delivery, Session

REPEAT_WARNING = LetterWarning(
    WarningCode.HAS_COPY,
    "An import was interrupted after it had stored a message with this body. This may be the same failure again, "
    "so check that it has not been recovered already.",
)
PARKED_WARNING = LetterWarning(
    WarningCode.MAY_NOT_RETURN,
    "Neither RabbitMQ nor a known framework moved this message from its destination to the dead-letter queue. If it "
    "fails again, it may not return.",
)
UNPAIRED_TASK_WARNING = LetterWarning(
    WarningCode.HAS_COPY,
    "This Celery task uses protocol 1 with a serializer other than JSON. If its worker captures failures, the task "
    "also has a letter from the Celery connector. Recover only that letter.",
)
# Matches header names such as "x-retry-count".
_RETRY_HEADER = re.compile("retry|retries|attempt", re.IGNORECASE)


def convert(
    connector: BrokerConnector,
    custom_format: CustomFormat,
    session: Session,
    delivery: Delivery,
    *,
    may_be_stored: bool = False,
) -> ImportedMessage:
    """Convert a delivery to an `ImportedMessage`, applying the `header_names` and `envelope_reader` options.

    `may_be_stored` means that an interrupted import may have stored this message already.
    """
    reading = custom_format.read(delivery.body, delivery.routing_key.encode(), [*delivery.headers.items()])
    delivery = replace(delivery, body=reading.body, headers=dict(reading.headers))
    message = _build_message(connector, session, delivery, reading, may_be_stored=may_be_stored)
    # `reading.complete` hashes the message, so that it is recognised if it is recovered and fails again. The hash
    # must omit the properties that can change on the way.
    ignored = ("timestamp", "header_types", "user_id", "message_id" if reading.is_unwrapped else "")
    compared = {f"property {name}": value for name, value in delivery.properties.items() if name not in ignored}
    # Hash the routing key only if it comes from an envelope. Any other key merely led to the dead-letter queue.
    reading = replace(reading, key=reading.key if reading.is_unwrapped else None)
    return reading.complete(message, remove_failure_headers(delivery.headers) | compared)


def _add_reading(connector: BrokerConnector, diagnosis: Diagnosis, reading: Reading) -> Diagnosis:
    """Return `diagnosis` with the original queue and routing key that a team's custom format gives, if any.

    Any sender can write these values, so a queue that the connector's options do not list is marked as a guess.
    """
    # `origin` is the queue where the message says that it failed. A dead-letter queue (`queues`) is ignored.
    # If `origin` differs from the diagnosed queue, start a new diagnosis, without that queue's routing keys.
    if reading.origin and reading.origin not in connector.queues and reading.origin != diagnosis.queue:
        diagnosis = Diagnosis(failure=diagnosis.failure, type=diagnosis.type, queue=reading.origin)
        if reading.origin not in connector.list_queues():
            doubt = f'Only the message itself says that it failed in "{reading.origin}", which is not in known_queues.'
            diagnosis = replace(diagnosis, doubt=doubt, is_guess=True)
    if reading.is_unwrapped and reading.key:
        diagnosis = replace(diagnosis, routing_keys=[reading.key.decode(errors="replace")])
    return diagnosis


def _build_message(
    connector: BrokerConnector, session: Session, delivery: Delivery, reading: Reading, *, may_be_stored: bool
) -> ImportedMessage:
    """Build the `ImportedMessage` for an unwrapped delivery, with its error, destination and warnings."""
    queue, headers = delivery.queue, delivery.headers
    properties = dict(delivery.properties)
    diagnosis = diagnose(headers, queue, session.count_consumers, connector.queues, delivery.body)
    diagnosis = _add_reading(connector, diagnosis, reading)
    route = _build_route(diagnosis, headers, properties, [delivery.routing_key])
    route = connector.apply_rules(route, queue, headers)
    destination = route.destination or ""
    reason = ""
    if wire.UNREADABLE_HEADER in headers:
        destination = ""
        reason = "Its AMQP properties could not be decoded."
    # `header_types` has the AMQP types of the headers (see `wire`). Keep only those that a recovery will send.
    if types := remove_failure_headers(properties.pop("header_types", {})):
        properties["header_types"] = types
    routing, warnings = _plan_route(session, delivery, diagnosis, destination)
    properties |= routing
    warnings = [*route.warnings, *warnings]
    contents = _read_contents(delivery, properties, destination or queue)
    # `identify_task` cannot read a task's name from a body such as a pickle. The import then cannot merge this
    # failure with the worker's report of it.
    if contents.is_task and not identify_task(contents.headers, delivery.body, properties.get("content_type")):
        warnings.append(UNPAIRED_TASK_WARNING)
    if may_be_stored:
        warnings.append(REPEAT_WARNING)
    # Decide whether the import should check that this failure is not stored already:
    # - With a failure time, which identifies the failure exactly, check every redelivered message.
    # - Without one, check only a message that an interrupted import may have stored.
    may_be_duplicate = delivery.is_repeat if diagnosis.failed_at else may_be_stored
    return ImportedMessage(
        body=contents.body,
        type=route.type or destination or queue,
        destination=destination or None,
        route=route,
        unrecoverable_reason=reason,
        identity=contents.identity,
        token=contents.token,
        # A Celery task gets no variant, so that it matches the letter that its worker reports for the same failure.
        variant="" if contents.is_task else _describe_variant(delivery, diagnosis),
        failure_id=f"{diagnosis.failed_at} {diagnosis.attempts}" if diagnosis.failed_at else None,
        is_first_fetch=not may_be_duplicate,
        headers=contents.headers,
        properties=properties,
        failure=diagnosis.failure,
        reason=diagnosis.reason,
        failed_at=diagnosis.failed_at,
        # Without a failure time, the time of sending shows whether the message predates an erasure of personal
        # data.
        sent_at=None if diagnosis.failed_at else parse_epoch(properties.get("timestamp")),
        attempts=diagnosis.attempts,
        imported_from=queue,
        warnings=warnings,
    )


def _build_route(
    diagnosis: Diagnosis, headers: Mapping[str, Any], properties: Mapping[str, Any], delivery_keys: Sequence[str]
) -> Route:
    return Route(
        failed_in="" if diagnosis.is_guess else diagnosis.queue,
        guess=diagnosis.queue if diagnosis.is_guess else "",
        doubt=diagnosis.doubt,
        type=diagnosis.type or get_message_type(headers) or str(properties.get("type", "")),
        routing_key=next(iter(diagnosis.routing_keys or delivery_keys), ""),
    )


def _plan_route(
    session: Session, delivery: Delivery, diagnosis: Diagnosis, destination: str
) -> tuple[dict[str, Any], list[LetterWarning]]:
    """Choose the routing keys and expiration for a future recovery, so that it resembles the original message.

    Returns:
        The properties to store with the letter (`routing_keys`, and possibly `expiration`), and warnings about ways in
        which the recovery could be lost or duplicated.
    """
    is_celery_task = bool(get_task_id(delivery.headers, delivery.body, delivery.properties))
    # The recorded route does not apply if the message will go to a queue other than the one where it failed.
    if diagnosis.queue not in ("", destination):
        diagnosis = replace(diagnosis, routing_keys=(), expiration=None, has_way_back=False)

    keys = diagnosis.routing_keys
    if not keys and delivery.exchange:
        # The original key was not recorded. Use the current one, which most ways of moving a message preserve. This
        # does not apply to the default exchange (""), where the current key is just the dead-letter queue's name.
        keys = [delivery.routing_key]
    usable_keys = session.find_usable_keys(keys, destination) if destination else list(keys)
    # `has_way_back` means that RabbitMQ or a known framework dead-lettered the message, and should do so again.
    warnings = _warn_of_lost_key(delivery, diagnosis, keys, usable_keys) if diagnosis.has_way_back else [PARKED_WARNING]
    # If the recovery keeps an original key, `Sender` adds the destination's name as an extra key. A retry through an
    # exchange is then routed by that extra key too.
    if set(usable_keys) - {destination} and has_retry_loop(delivery.headers, destination):
        text = (
            f'Recovery adds the routing key "{destination}". If the message is retried through an exchange, other '
            "queues whose bindings match that key get a copy."
        )
        warnings.append(LetterWarning(WarningCode.OTHER, text))
    # A consumer may retry by publishing to the exchange and key with which it got the message. For a recovery, that is
    # the default exchange, where any key other than the destination's name reaches no queue.
    retry_headers = [name for name in remove_failure_headers(delivery.headers) if _RETRY_HEADER.search(str(name))]
    if retry_headers and usable_keys and usable_keys[0] != destination and not is_celery_task:
        text = (
            f'The header "{retry_headers[0]}" suggests that its consumer publishes retries. Recovery uses the default '
            "exchange, so a retry is lost if it is published to the exchange and routing key of the delivery."
        )
        warnings.append(LetterWarning(WarningCode.MAY_NOT_RETURN, text))

    route: dict[str, Any] = {"routing_keys": usable_keys}
    # If the message still has its `expiration`, the recovery is sent with it, so warn. A Celery task needs no warning,
    # because its recovery clears its expiration.
    if "expiration" in delivery.properties and not is_celery_task:
        text = "It can expire in its destination, and is then lost unless that queue dead-letters it."
        warnings.append(LetterWarning(WarningCode.MAY_NOT_RETURN, text))
    elif diagnosis.expiration:  # RabbitMQ removed the property when it dead-lettered the message, so restore it.
        route["expiration"] = diagnosis.expiration
    return route, warnings


def _warn_of_lost_key(
    delivery: Delivery, diagnosis: Diagnosis, keys: Sequence[str], usable_keys: Sequence[str]
) -> list[LetterWarning]:
    """Return a warning if the recovery lacks the routing key that leads back to the dead-letter queue, or else [].

    Either the original key was not recorded, or it had to be dropped because it may be the name of a queue.
    """
    # The original key matters only if it has routed the message to the dead-letter queue. `endswith` allows for the
    # prefix that Spring adds. A queue or framework that dead-letters with a fixed key does not need it.
    is_routed_by_key = bool(keys) and delivery.routing_key.endswith(keys[0]) and not diagnosis.is_moved_by_framework
    if not is_routed_by_key:
        return []
    if not diagnosis.routing_keys:
        problem = "Its original routing key was not recorded."
    elif unsafe_keys := set(keys) - set(usable_keys):
        problem = f'It is sent without the routing key "{min(unsafe_keys)}", which may be the name of a queue.'
    else:
        return []
    text = f"{problem} If it fails again, it may not return to the dead-letter queue."
    return [LetterWarning(WarningCode.MAY_NOT_RETURN, text)]


class _Contents(NamedTuple):
    """The fields of an `ImportedMessage` that depend on the message's framework. `is_task` means a Celery task."""

    body: bytes
    headers: dict[str, Any]
    identity: str | None
    token: str | None
    is_task: bool


def _read_contents(delivery: Delivery, properties: Mapping[str, Any], queue: str) -> _Contents:
    """Return the body, identity and recovery token of a message that failed in `queue`.

    Celery and Dramatiq each keep the ID and the token in their own places.
    """
    body, headers = delivery.body, delivery.headers
    task_id = get_task_id(headers, body, properties)
    message_id = properties.get("message_id") or task_id
    # An exchange can route copies of one message to several queues, and each copy can fail.
    identity = f"{queue}/{message_id}" if message_id else None
    token = get_own_token(headers, task_id or headers.get("id"))
    if not task_id and (actor_message := dramatiq.parse_message(body)):
        body = actor_message.without_attempts()
        token = actor_message.token or token
        identity = actor_message.id or identity
    return _Contents(body, headers, identity, token, is_task=bool(task_id))


def _describe_variant(delivery: Delivery, diagnosis: Diagnosis) -> str:
    """Return text that distinguishes messages with the same ID and body, for `ImportedMessage.variant`.

    It consists of the routing keys, headers and properties, except those that a failure or an import changes.
    """
    fields = [*remove_failure_headers(delivery.headers).items(), *delivery.properties.items()]
    ignored = (TOKEN_HEADER, "CC", "header_types", "user_id")
    kept = sorted(ascii((name, value)) for name, value in fields if name not in ignored)
    return ascii([diagnosis.routing_keys or delivery.routing_key, kept])
