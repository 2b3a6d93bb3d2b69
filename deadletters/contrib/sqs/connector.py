"""Import Amazon SQS dead-letter queues, and redeliver their messages to the queues where they failed.

`fetch` receives messages, and deletes them from SQS once they are stored. Normally a queue's redrive policy has moved
them to the dead-letter queue, and SQS names the source queue that they came from. If SQS does not name it,
`_find_route` infers it.

`redeliver` sends a message with a recovery token as an extra attribute. If the message fails again, the token links the
new failure to the existing letter. SQS limits a message's size and attributes, so the token does not always fit.

A message's body can be wrapped in three ways. An import removes the wrappings in this order:

1. A team's own dead-letter format. `CustomFormat` reads it, using the options `header_names` and `envelope_reader`.
2. The wrapper of Dramatiq, NServiceBus or Lambda (see `envelopes`). The letter gets the property `envelopes.WRAPPER`.
3. The envelope around a Celery task (see `_convert_task`). The letter gets the property "envelope".

In boto3's messages, "MessageAttributes" holds the sender's headers, and "Attributes" holds SQS's own metadata.
"""

import json
import os
import random
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cache, partial
from http import HTTPStatus
from typing import Any

from deadletters.client.messaging.messages import get_own_token, restart_task
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import FailureReason, SourceReason
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.connectors import TOKEN_HEADER, Batch, ConnectorError, ImportedMessage, Redelivery
from deadletters.connectors.base import Route
from deadletters.connectors.brokers import BrokerConnector, Destinations
from deadletters.connectors.celery.broker_tasks import close_envelope, get_task_id, open_envelope
from deadletters.contents.errors.fingerprints import CUSTOM_KEY
from deadletters.contrib.frameworks import Report, aws
from deadletters.contrib.frameworks.custom import UNWRAPPED, CustomFormat, Reading
from deadletters.contrib.frameworks.reports import parse_epoch
from deadletters.contrib.sqs import envelopes
from queues.conf import conf
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.outcomes import Terminal

try:
    import boto3
    from botocore import exceptions
    from botocore.config import Config
except ImportError as error:
    raise ImportError("The SQS connector needs boto3. Install it, or the `sqs` extra.") from error

# Limits of SQS.
MAX_RECEIVE = 10
MAX_ATTRIBUTES = 10
ASSUMED_MAX_BYTES = 256 * 1024
"""The size limit of a queue whose attributes cannot be read."""

TOKEN_BYTES = 64
"""The size of the message attribute that carries a recovery token, including the attribute's name and type."""
PARKED_WARNING = LetterWarning(
    WarningCode.MAY_NOT_RETURN,
    "Nothing shows that a redrive policy or a known framework moved this message to the dead-letter queue. If it fails "
    "again, it may not return.",
)
NO_ROOM_WARNINGS = (
    LetterWarning(
        WarningCode.HAS_COPY, "This message has no room for a token. If it fails again, it will appear as a new letter."
    ),
    LetterWarning(WarningCode.MAY_NOT_RETURN, "Without a token, a run cannot see that this message has failed again."),
)

WAIT_SECONDS = 1
"""Enables long polling, which queries all of SQS's servers.

A reply can still be empty while the queue has messages. See "Short and long polling" in the SQS Developer Guide.
"""

# AWS error codes.
_MISSING_QUEUE = ("AWS.SimpleQueueService.NonExistentQueue", "QueueDoesNotExist")
"""`GetQueueUrl` also returns these to a caller without the permission (spring-cloud-aws, pull request 417)."""
_TEMPORARY = ("RequestThrottled", "ThrottlingException", "KmsThrottled", "KMS.ThrottlingException", "ExpiredToken")


class SQSConnector(BrokerConnector):
    """Imports standard or FIFO dead-letter queues from SQS. Credentials come from boto3's usual sources.

    Args:
        queues, destinations, known_queues: See `BrokerConnector`.
        account_id: The AWS account that owns the queues, if it is not that of the credentials.
        visibility_timeout: Seconds after which SQS delivers a message again if the importer crashed.
        client: Arguments for `boto3.client`, such as `region_name` and `endpoint_url`.
        header_names, envelope_reader: See `CustomFormat`.
    """

    label = "Amazon SQS"
    reason_labels = {
        FailureReason.BROKER_DEAD_LETTER: "Moved to a dead-letter queue",
        FailureReason.SERIALIZATION_ERROR: "Invalid message",
    }

    def __init__(
        self,
        name: str,
        *,
        queues: Sequence[str],
        destinations: Destinations | None = None,
        known_queues: Sequence[str] = (),
        account_id: str | None = None,
        visibility_timeout: int = 60,
        client: Mapping[str, Any] | None = None,
        header_names: Mapping[str, Any] | None = None,
        envelope_reader: str | None = None,
    ) -> None:
        self.custom_format = CustomFormat(header_names, envelope_reader, needs_text=True)
        super().__init__(name, queues, destinations, known_queues)
        if not isinstance(visibility_timeout, int) or not 1 <= visibility_timeout <= 43_200:
            raise ValueError("visibility_timeout must be a number of seconds from 1 to 43,200.")
        self.client_options = dict(client or {})
        self.account_id = account_id
        self.visibility_timeout = visibility_timeout
        self._clients: dict[tuple[int, int], Any] = {}
        self._urls: dict[str, str] = {}
        self._lock = threading.Lock()

    def check_options(self) -> None:
        self.custom_format.load_reader()

    def count_pending(self, cursor: Any) -> int:  # noqa: ARG002
        total = 0
        for queue in self.queues:
            with _describe_errors(queue):
                reply = self._get_client().get_queue_attributes(
                    QueueUrl=self._get_url(queue), AttributeNames=["ApproximateNumberOfMessages"]
                )
            total += int(reply["Attributes"]["ApproximateNumberOfMessages"])
        return total

    def fetch(self, cursor: Any) -> Generator[Batch]:  # noqa: ARG002
        self.custom_format.load_reader()  # Fail before any message is received.
        errors = []
        readers = deque((queue, self._receive(queue)) for queue in self.queues)
        # Start with a random queue, because a slow import may end after its first batch.
        readers.rotate(random.randrange(len(readers)))  # noqa: S311 - not used for security
        while readers:  # The queues take turns, so that a backlog in one does not starve the others.
            queue, reader = readers.popleft()
            try:
                with _describe_errors(queue):
                    batch = next(reader, None)
            except ConnectorError as error:  # One missing queue must not stop the import of the others.
                errors.append(str(error))
                continue
            if batch:
                readers.append((queue, reader))
                yield batch
        if errors:
            raise ConnectorError(" ".join(errors))

    def peek(self, cursor: Any, count: int) -> Generator[Batch]:  # noqa: ARG002
        """Yield a few messages from each queue for a dry run, without deleting them or hiding them from consumers.

        SQS still counts this as a receive, so a redrive policy could move the messages away. `ConnectorError` is
        therefore raised for a dead-letter queue that has a redrive policy of its own.
        """
        self.custom_format.load_reader()
        for queue in self.queues:
            with _describe_errors(queue):
                state = self._get_client().get_queue_attributes(QueueUrl=self._get_url(queue), AttributeNames=["All"])
                if state["Attributes"].get("RedrivePolicy"):
                    raise ConnectorError(f'"{queue}" has a redrive policy, so a dry run could move its messages away.')
                received = {message["MessageId"]: message for message in self._take(queue, min(count, MAX_RECEIVE), 0)}
                messages = [
                    self._read(message, queue, self._list_sources, self._get_size_limit)
                    for message in received.values()
                ]
            is_missed = not messages and int(state["Attributes"].get("ApproximateNumberOfMessages", 0)) > 0
            warning = f'SQS counts messages in "{queue}", but returned none. Try again.'
            yield Batch(messages=messages, warnings=[warning] if is_missed else [])

    def _take(self, queue: str, count: int, visibility_timeout: int) -> list[dict[str, Any]]:
        """Receive up to `count` messages, which SQS then hides for `visibility_timeout` seconds."""
        reply = self._get_client().receive_message(
            QueueUrl=self._get_url(queue),
            MaxNumberOfMessages=count,
            WaitTimeSeconds=WAIT_SECONDS,
            VisibilityTimeout=visibility_timeout,
            MessageSystemAttributeNames=["All"],
            MessageAttributeNames=["All"],
        )
        return list(reply.get("Messages", ()))

    def _receive(self, queue: str) -> Iterator[Batch]:
        """Yield batches from a dead-letter queue until a poll is empty. Acknowledging a batch deletes its messages."""
        client, url = self._get_client(), self._get_url(queue)
        state = client.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
        warnings = []
        if state.get("RedrivePolicy"):
            warnings.append(
                f'The dead-letter queue "{queue}" has a redrive policy of its own. Each failed import counts towards '
                "its maxReceiveCount, after which SQS moves the message away. Remove the policy."
            )
        list_sources, get_size_limit = cache(self._list_sources), cache(self._get_size_limit)
        received_count = 0
        while messages := self._take(queue, MAX_RECEIVE, self.visibility_timeout):
            converted = [self._read(message, queue, list_sources, get_size_limit) for message in messages]
            yield Batch(messages=converted, warnings=warnings, acknowledge=partial(self._delete, queue, messages))
            received_count += len(messages)
        # Invisible messages were received by an interrupted import or another consumer, so this import misses them.
        # SQS's count lags behind our own deletions, so trust it only if this import has received nothing.
        has_hidden = not received_count and int(state.get("ApproximateNumberOfMessagesNotVisible", 0)) > 0
        # The last poll may have been empty although messages remain. The next import fetches those.
        is_incomplete = has_hidden or received_count < int(state.get("ApproximateNumberOfMessages", 0))
        if warnings or is_incomplete:
            yield Batch(warnings=warnings, is_incomplete=is_incomplete)

    def _read(
        self,
        message: Mapping[str, Any],
        queue: str,
        list_sources: Callable[[str], list[str]],
        get_size_limit: Callable[[str | None], int],
    ) -> ImportedMessage:
        """Convert a message that boto3 has received from the dead-letter queue `queue` to an `ImportedMessage`.

        `list_sources` and `get_size_limit` are `self._list_sources` and `self._get_size_limit`. They are arguments so
        that the caller can cache their results.
        """
        key = _get_group(message["Attributes"])
        attributes = _read_attributes(message)
        reading = self.custom_format.read(message["Body"].encode(), key, [*attributes.items()])
        # The message is in the team's own format, so continue with the original message that was read from it.
        if reading.is_custom:
            message = _replace_contents(message, reading)
        contents = envelopes.unpack(reading.body, _read_attributes(message), message["Attributes"])
        # The team's format (`reading.origin`) and a framework (`contents.report`) can each name the queue where the
        # message failed. The team's format wins, except when it names a dead-letter queue.
        if reading.origin and reading.origin not in self.queues:
            contents = replace(contents, report=replace(contents.report, queue=reading.origin))
        route, warnings = self._find_route(message, contents, queue, list_sources)
        imported = _convert(message, contents, queue, route, warnings, get_size_limit(route.destination))
        # Add the error, attempts and warnings from the team's own format, if there are any.
        return reading.complete(imported, envelopes.select_kept(contents.headers))

    def _find_route(
        self,
        message: Mapping[str, Any],
        contents: envelopes.Contents,
        queue: str,
        list_sources: Callable[[str], list[str]],
    ) -> tuple[Route, list[LetterWarning]]:
        """Work out in which queue a message failed. Return its `Route`, and warnings about recovering it.

        `queue` is the dead-letter queue. The route's destination is the first of these that is known:

        1. The source queue that SQS names.
        2. The queue that a framework has recorded in the message, if `_is_expected` confirms it.
        3. The queue that the `destinations` option gives.
        4. A guess: the framework's unconfirmed queue, or else the only queue whose redrive policy leads to `queue`.
        """
        reported_queue = _get_source_queue(message["Attributes"]) or _find_framework_queue(contents.report, queue)
        sources = [reported_queue] if reported_queue else list_sources(queue)
        headers = contents.headers
        if celery_task := open_envelope(message["Body"]):
            _body, headers, _properties = celery_task
        route = _build_route(headers, reported_queue, sources)
        # Any sender can write a framework's headers, so an unexpected queue in them counts only as a guess.
        if not _get_source_queue(message["Attributes"]) and not self._is_expected(reported_queue, queue, list_sources):
            doubt = f'Only the message itself says that it failed in "{reported_queue}", which is not in known_queues.'
            route = route._replace(failed_in="", guess=reported_queue, doubt=doubt)
        # Match the message against the `destinations` option (step 3).
        route = self.apply_rules(route._replace(type=contents.report.type or route.type), queue, headers)
        destination = route.destination
        warnings = route.warnings
        # A "parked" message may have been sent here by hand or by custom code, so a failed recovery may not return.
        is_parked = not self._was_moved(message["Attributes"], contents.report)
        # Without a destination, an operator must choose one. Warn that a failed recovery may not come back to `queue`
        # if the message is parked, or if no queue is known to dead-letter into `queue`.
        if destination is None:
            return route, [PARKED_WARNING] if is_parked or not sources else []
        # With several source queues and only one `destinations` rule, the rule may name the wrong queue.
        if len(sources) > 1 and len(self.rules[queue]) == 1:
            text = f'Several queues use "{queue}", so it may not have failed in its destination.'
            warnings.append(LetterWarning(WarningCode.ROUTE, text))
        # If the recovery fails, the message returns only if the destination dead-letters it to an imported queue.
        leads_to_imported_queue = destination in sources or any(
            destination in list_sources(imported_queue) for imported_queue in self.queues
        )
        if not leads_to_imported_queue:
            text = (
                f'"{destination}" has no known redrive policy that leads to an imported queue. If this message fails '
                "again, it may not return."
            )
            warnings.append(LetterWarning(WarningCode.MAY_NOT_RETURN, text))
        elif is_parked:
            warnings.append(PARKED_WARNING)
        return route, warnings

    def _was_moved(self, system_attributes: Mapping[str, Any], report: Report) -> bool:
        """Return True if a redrive policy or a framework dead-lettered the message, and would do so again."""
        if _get_source_queue(system_attributes) or report.is_moved_by_framework:
            return True
        # Only AWS names the source queue. On other SQS-compatible servers, an earlier receive is the best evidence.
        is_aws = ".amazonaws.com" in self._get_client().meta.endpoint_url
        # A count of 1 is only this import's own receive.
        return not is_aws and system_attributes.get("ApproximateReceiveCount", "1") != "1"

    def _is_expected(self, name: str, queue: str, list_sources: Callable[[str], list[str]]) -> bool:
        """Return True if it is plausible that a message in the dead-letter queue `queue` failed in the queue `name`.

        Any sender can write `name` into a message, so something else must confirm it: the naming convention ("orders"
        and "orders_error"), the connector's options or a redrive policy. An empty name needs no confirmation.
        """
        has_matching_name = queue.removesuffix(".fifo").rpartition("_")[0] == name.removesuffix(".fifo")
        return not name or has_matching_name or name in self.list_queues() or name in list_sources(queue)

    def _list_sources(self, queue: str) -> list[str]:
        """Return the names of the queues whose redrive policy sends messages to the dead-letter queue `queue`.

        Return [] if the queue does not exist, or if the credentials lack the permission for this request.
        """
        try:
            reply = self._get_client().list_dead_letter_source_queues(QueueUrl=self._get_url(queue))
        except exceptions.ClientError as error:
            if "AccessDenied" in _get_code(error) or _get_code(error) in _MISSING_QUEUE:
                return []
            raise  # Otherwise a temporary error would leave the letters without a destination.
        return [url.rpartition("/")[2] for url in reply.get("queueUrls", [])]

    def _get_size_limit(self, queue: str | None) -> int:
        """Return a queue's maximum message size in bytes, or `ASSUMED_MAX_BYTES` if it cannot be read."""
        if queue:
            with suppress(exceptions.ClientError, exceptions.BotoCoreError):
                reply = self._get_client().get_queue_attributes(
                    QueueUrl=self._get_url(queue), AttributeNames=["MaximumMessageSize"]
                )
                return int(reply["Attributes"]["MaximumMessageSize"])
        return ASSUMED_MAX_BYTES

    def _delete(self, queue: str, messages: Sequence[Mapping[str, Any]]) -> None:
        entries = [{"Id": str(index), "ReceiptHandle": item["ReceiptHandle"]} for index, item in enumerate(messages)]
        with _describe_errors(queue):
            reply = self._get_client().delete_message_batch(QueueUrl=self._get_url(queue), Entries=entries)
        if failed := reply.get("Failed"):
            raise ConnectorError(f'Imported messages could not be deleted from "{queue}": {failed[0].get("Code")}')

    def redeliver(self, message: Redelivery) -> None:
        # boto3 must not retry, because the caller counts and limits the attempts.
        client = self._get_client(attempts=1)
        message = self._read_letter(message)
        is_sending = False
        try:
            request = {**_build_request(message), "QueueUrl": self._get_url(message.destination)}
            is_sending = True
            try:
                client.send_message(**request)
            except exceptions.ClientError as error:
                attributes = request["MessageAttributes"]
                if _get_code(error) != "InvalidParameterValue" or not attributes.pop(TOKEN_HEADER, None):
                    raise
                client.send_message(**request)  # Retry without the token, which may have exceeded the size limit.
        except (UnicodeDecodeError, exceptions.ParamValidationError) as error:
            raise Terminal(f"SQS cannot carry this message: {error}") from error
        except exceptions.BotoCoreError as error:
            if is_sending and isinstance(error, exceptions.HTTPClientError):
                raise PublishUnconfirmed(f"SQS did not confirm the message: {error}") from error
            raise NotReady(f"SQS cannot be reached: {error}") from error
        except exceptions.ClientError as error:
            raise _translate_send_error(error, message.destination, is_sending=is_sending) from error

    def _read_letter(self, message: Redelivery) -> Redelivery:
        """Return the letter with the current `header_names` and `envelope_reader` options applied.

        The letter may have been imported before those options were set.

        Raises:
            Terminal: The envelope reader failed, or the message names an unexpected original queue.
        """
        properties = dict(message.properties)
        # The import has already removed a Celery or other framework envelope, so skip the envelope reader.
        if "envelope" in properties or envelopes.WRAPPER in properties:
            properties[UNWRAPPED] = True
        letter = replace(message, properties=properties)
        key = _get_group(properties)
        reading = self.custom_format.read_letter(letter, key, [*message.headers.items()], self.queues)
        # The message from inside the envelope has its own headers, so the stored attribute types do not apply.
        if reading.is_unwrapped:
            properties |= {"MessageAttributeTypes": {}, **_build_group_attribute(reading.key)}
        return replace(message, body=reading.body, headers=dict(reading.headers), properties=properties)

    def close(self) -> None:
        while self._clients:
            _key, client = self._clients.popitem()
            client.close()

    def _get_client(self, attempts: int = 3) -> Any:
        """Return this process's boto3 client that tries each request up to `attempts` times.

        Clients are cached by process ID, because they are thread-safe but cannot be used after a fork.
        """
        key = (os.getpid(), attempts)
        with self._lock:
            if key not in self._clients:
                timeout = conf().transport_timeout_seconds
                config = Config(
                    connect_timeout=timeout,
                    read_timeout=timeout + WAIT_SECONDS,
                    retries={"mode": "standard", "total_max_attempts": attempts},
                )
                self._clients[key] = boto3.Session().client("sqs", config=config, **self.client_options)
            return self._clients[key]

    def _get_url(self, queue: str) -> str:
        if queue not in self._urls:
            owner = {"QueueOwnerAWSAccountId": self.account_id} if self.account_id else {}
            self._urls[queue] = self._get_client().get_queue_url(QueueName=queue, **owner)["QueueUrl"]
        return self._urls[queue]


def _translate_send_error(error: exceptions.ClientError, queue: str, *, is_sending: bool) -> Exception:
    """Convert an error response from SQS to the exception that `Connector.redeliver` must raise.

    `is_sending` is True if the error came from `send_message`, and False if it came from looking up the queue.
    """
    if _get_code(error) in _TEMPORARY:
        return NotReady(f"SQS is not accepting requests: {error}")
    if _get_code(error) in _MISSING_QUEUE:
        return Terminal(f'SQS did not find "{queue}". Allow sqs:GetQueueUrl for it, or choose another destination.')
    if error.response["ResponseMetadata"]["HTTPStatusCode"] < HTTPStatus.INTERNAL_SERVER_ERROR:
        return Terminal(f"SQS refused the message: {error}")
    if is_sending:  # SQS may have stored the message before it failed.
        return PublishUnconfirmed(f"SQS did not confirm the message: {error}")
    return NotReady(f"SQS cannot be reached: {error}")


def _get_source_queue(system_attributes: Mapping[str, Any]) -> str:
    """Return the name of the queue whose redrive policy dead-lettered a message, or "" if SQS does not say."""
    return str(system_attributes.get("DeadLetterQueueSourceArn", "")).rpartition(":")[2]


def _find_framework_queue(report: Report, dead_letter_queue: str) -> str:
    """Return the queue from which a framework has moved a message, or "" if it is unknown.

    A name that is derived from the dead-letter queue keeps its FIFO suffix: "orders_error.fifo" gives "orders.fifo".
    """
    name = dead_letter_queue.removesuffix(".fifo")
    queue = report.find_queue(name)
    fifo_suffix = dead_letter_queue.removeprefix(name)
    is_derived_from_name = queue and not report.queue
    return queue + fifo_suffix if is_derived_from_name else queue


def _read_attributes(message: Mapping[str, Any]) -> dict[str, Any]:
    """Return the attributes of a boto3 message as `{name: text or bytes}`, without their SQS data types."""
    attributes = message.get("MessageAttributes", {})
    return {name: value.get("StringValue", value.get("BinaryValue")) for name, value in attributes.items()}


def _get_group(system_attributes: Mapping[str, Any]) -> bytes | None:
    """Return a message's `MessageGroupId`, by which a FIFO queue orders messages, as bytes. None if it has none."""
    return str(system_attributes.get("MessageGroupId") or "").encode(errors="replace") or None


def _build_group_attribute(key: bytes | None) -> dict[str, str]:
    return {"MessageGroupId": key.decode()} if key else {}


def _replace_contents(message: Mapping[str, Any], reading: Reading) -> dict[str, Any]:
    """Return a copy of a boto3 message with the body, attributes and group ID of `reading`.

    This restores the message as it was before its consumer added error attributes or wrapped it in an envelope.
    """
    typed_attributes = message.get("MessageAttributes", {})
    values = _read_attributes(message)
    attributes = {
        name: typed_attributes[name] if name in values and values[name] == value else _build_attribute(value)
        for name, value in reading.headers
    }
    system = {**message["Attributes"], **_build_group_attribute(reading.key)}
    return {**message, "Body": reading.body.decode(), "MessageAttributes": attributes, "Attributes": system}


def _get_type(headers: Mapping[str, Any]) -> str:
    """Return the message type from the CloudEvents header "ce-type" or the header "type", or "" if there is none."""
    return next((headers[name] for name in ("ce-type", "type") if isinstance(headers.get(name), str)), "")


def _build_route(headers: Mapping[str, Any], failed_in: str, sources: Sequence[str]) -> Route:
    """Return the `Route` of a message that failed in the queue `failed_in`, which is "" if it is unknown.

    `sources` lists the queues whose failures go to the dead-letter queue. If `failed_in` is unknown and there is
    exactly one source, that source becomes the route's guess.
    """
    route = Route(failed_in=failed_in, type=_get_type(headers) or str(headers.get("task", "")))
    if route.failed_in or len(sources) != 1:
        return route
    # This is only a guess, because SNS or Lambda may have sent the message straight to the dead-letter queue. A high
    # receive count does not prove that a consumer had the message, because a failed import also raises the count.
    return route._replace(guess=sources[0], doubt=f'SQS did not say whether it failed in "{sources[0]}" or elsewhere.')


def _convert(
    message: Mapping[str, Any],
    contents: envelopes.Contents,
    queue: str,
    route: Route,
    warnings: list[LetterWarning],
    size_limit: int,
) -> ImportedMessage:
    """Build the `ImportedMessage` from a boto3 message, its unwrapped `contents` and its route.

    `queue` is the dead-letter queue, and `size_limit` is the destination's maximum message size in bytes.
    """
    system = message["Attributes"]
    attributes = message.get("MessageAttributes", {})
    headers, report = contents.headers, contents.report
    destination = route.destination
    attempts = int(system.get("ApproximateReceiveCount", 1)) - 1  # The count includes this import's receive.
    failure, reason = _describe_failure(contents, queue, destination, attempts)
    types = {name: item["DataType"] for name, item in attributes.items()}
    properties: dict[str, Any] = {**system, "MessageAttributeTypes": types}
    if contents.wrapper:
        properties[envelopes.WRAPPER] = contents.wrapper
    imported = ImportedMessage(
        body=contents.body,
        type=report.type or _get_type(headers) or destination or queue,
        destination=None if contents.unrecoverable_reason else destination,
        route=None if contents.unrecoverable_reason else route,
        unrecoverable_reason=contents.unrecoverable_reason,
        # A Dramatiq message has an ID of its own that links its failures. SQS's ID then tells those failures apart.
        identity=contents.identity or message["MessageId"],
        failure_id=message["MessageId"] if contents.identity else "",
        token=headers.get(TOKEN_HEADER),
        headers=headers,
        properties=properties,
        failure=failure,
        reason=reason,
        failed_at=report.failed_at,
        sent_at=parse_epoch(int(system.get("SentTimestamp", 0))),
        attempts=max(attempts, report.attempts),
        # The messages of one FIFO group are ordered, so they form a stream.
        stream=f"{destination}/{system.get('MessageGroupId')}" if queue.endswith(".fifo") else None,
        imported_from=queue,
        warnings=warnings,
    )
    # A Celery task is normally unwrapped. The exception is a task with a token in its SQS attributes: it was recovered
    # from a letter that still has its envelope. Keep the envelope, so that the new failure matches that letter.
    if imported.token is None and (task := open_envelope(message["Body"])):
        return _convert_task(imported, *task)
    if contents.has_token_in_wrapper or _has_room_for_token(imported, attributes, size_limit):
        return imported
    return replace(imported, warnings=[*warnings, *NO_ROOM_WARNINGS])


def _describe_failure(
    contents: envelopes.Contents, queue: str, destination: str | None, attempts: int
) -> tuple[Failure, SourceReason]:
    """Return the error that a framework or AWS has recorded, and the failure reason.

    If no error was recorded, return a generic error that groups the letters by queue.
    """
    if failure := contents.report.failure or aws.read_attributes(contents.headers):
        return failure, SourceReason.DEAD_LETTER_QUEUE
    failure = Failure(
        message=f"The message was moved to the dead-letter queue {queue}.",
        detail={CUSTOM_KEY: f"sqs {destination or queue}"},
    )
    reason = SourceReason.MAX_RECEIVES_EXCEEDED if attempts > 0 else SourceReason.DEAD_LETTER_QUEUE
    return failure, reason


def _convert_task(
    imported: ImportedMessage, body: bytes, headers: dict[str, Any], properties: dict[str, Any]
) -> ImportedMessage:
    """Return `imported` with the body, headers and properties of the Celery task that its SQS body wraps.

    kombu, Celery's messaging library, puts all three parts into the SQS body. `open_envelope` extracts them.
    """
    routing = properties["envelope"]["properties"].get("delivery_info")
    return replace(
        imported,
        body=body,
        headers=headers,
        properties={**imported.properties, **properties, "MessageAttributes": imported.headers},
        token=get_own_token(headers, headers.get("id") or get_task_id(headers, body, properties)),
        # Use Celery's own name for the queue. Its name in SQS can have a prefix, and has its dots replaced.
        consumer_queue=str(routing.get("routing_key") or "") if isinstance(routing, dict) else "",
    )


def _has_room_for_token(imported: ImportedMessage, attributes: Mapping[str, Any], size_limit: int) -> bool:
    """Return True if the recovery token can be added as an attribute without exceeding SQS's limits."""
    kept = envelopes.select_kept(attributes)
    size = len(imported.body) + TOKEN_BYTES
    for name, item in kept.items():
        parts = (name, item["DataType"], imported.headers[name])
        size += sum(len(part if isinstance(part, bytes) else part.encode()) for part in parts)
    return len(kept) < MAX_ATTRIBUTES and size <= size_limit


def _build_request(message: Redelivery) -> dict[str, Any]:
    """Return the arguments for boto3's `send_message` that recover a letter, except for `QueueUrl`."""
    if "envelope" in message.properties:
        # A Celery worker reads the token from the task's headers, inside the envelope. `restart_task` also fills in any
        # missing `argsrepr` and `kwargsrepr`, without which the worker would log the real arguments.
        added = {TOKEN_HEADER: message.token}
        body = close_envelope(message.body, restart_task(message.headers) | added, message.properties)
        values = envelopes.select_kept(message.properties["MessageAttributes"])
    else:
        packed, values = envelopes.pack(message)
        body = packed.decode()
        if len(values) < MAX_ATTRIBUTES:
            values[TOKEN_HEADER] = message.token
    types = message.properties.get("MessageAttributeTypes", {})
    attributes = {name: _build_attribute(value, types.get(name)) for name, value in values.items()}
    request: dict[str, Any] = {"MessageBody": body, "MessageAttributes": attributes}
    if group := message.properties.get("MessageGroupId"):
        request["MessageGroupId"] = group
    if message.destination.endswith(".fifo"):
        # SQS silently drops a message whose deduplication id it has seen within five minutes.
        request["MessageDeduplicationId"] = str(message.id)
    if trace := message.properties.get("AWSTraceHeader"):
        request["MessageSystemAttributes"] = {"AWSTraceHeader": _build_attribute(trace)}
    return request


def _build_attribute(value: object, data_type: str | None = None) -> dict[str, Any]:
    if isinstance(value, bytes):
        return {"DataType": data_type or "Binary", "BinaryValue": value}
    if isinstance(value, str):
        return {"DataType": data_type or "String", "StringValue": value}
    # A letter from a file can have any JSON value as a header.
    return {"DataType": "Number" if type(value) in (int, float) else "String", "StringValue": json.dumps(value)}


def _get_code(error: Any) -> str:
    return str(error.response.get("Error", {}).get("Code", ""))


@contextmanager
def _describe_errors(queue: str) -> Iterator[None]:
    """Convert boto3's exceptions to a `ConnectorError` that names the queue."""
    try:
        yield
    except exceptions.ClientError as error:
        if _get_code(error) in _MISSING_QUEUE:
            advice = "Check its name, region and account, and the permission sqs:GetQueueUrl."
            raise ConnectorError(f'SQS did not find the queue "{queue}". {advice}') from error
        raise ConnectorError(f'SQS rejected a request for "{queue}": {error}') from error
    except exceptions.BotoCoreError as error:
        raise ConnectorError(f'The SQS queue "{queue}" cannot be reached: {error}') from error
