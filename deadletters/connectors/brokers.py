"""The options and routing rules that the connectors for brokers' dead-letter queues have in common."""

from collections.abc import Collection, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

from deadletters.base.digests import get_digest
from deadletters.connectors.base import Connector, Route

Destinations = Mapping[str, str | Sequence[Mapping[str, Any]]]


class BrokerConnector(Connector):
    """Base class of the connectors that import a broker's dead-letter queues.

    A dead-lettered message does not always name the queue where it failed. The `destinations` option says where to
    redeliver such messages.

    Args:
        queues: The dead-letter queues to import.
        destinations: Maps a dead-letter queue to the name of a queue, or to a list of rules. The first rule whose glob
            patterns for `type`, `routing_key` and `headers` all match the message gives the queue. An example of a rule
            is `{"type": "billing.*", "queue": "billing"}`.
        known_queues: Further queues that an operator can choose as a destination.
    """

    supports_dry_run = True

    def __init__(
        self,
        name: str,
        queues: Sequence[str],
        destinations: Destinations | None,
        known_queues: Sequence[str],
    ) -> None:
        super().__init__(name)
        if not (queues and _are_names(queues)):
            raise ValueError("queues must be a list of queue names.")
        if not _are_names(known_queues) or set(known_queues) & set(queues):
            raise ValueError("known_queues must be a list of the names of queues that are not imported.")
        if not isinstance(destinations, Mapping | None) or set(destinations or ()) - set(queues):
            raise ValueError("destinations must map names in queues to the queues that their messages came from.")
        self.queues = queues
        self.known_queues = known_queues
        self.rules = {queue: _parse_rules(value) for queue, value in (destinations or {}).items()}
        self.rules_digest = get_digest(self.rules)

    def check_options(self) -> None:
        """Raise `ConnectorError` if an option names code of the project that cannot be loaded.

        A system check calls this. The constructor cannot import that code, which may itself use the connectors.
        """

    def list_queues(self) -> Collection[str]:
        return {*self.known_queues, *(rule["queue"] for rules in self.rules.values() for rule in rules)}

    def apply_rules(self, route: Route, dead_letter_queue: str, headers: Mapping[str, Any]) -> Route:
        """Return a copy of `route` with `configured` set to the queue that the `destinations` option gives.

        The option has a list of rules for each dead-letter queue, and the first rule that matches the message is used.
        If no rule matches, `configured` is "".
        """
        route = route._replace(configured="", rules_digest=self.rules_digest)
        for rule in self.rules.get(dead_letter_queue, ()):
            comparisons = [(headers.get(name), pattern) for name, pattern in rule.get("headers", {}).items()]
            comparisons += [(route.type, rule.get("type", "*")), (route.routing_key, rule.get("routing_key", "*"))]
            if all(_matches(value, pattern) for value, pattern in comparisons):
                return route._replace(configured=rule["queue"])
        return route

    def update_route(
        self,
        route: Route,
        dead_letter_queue: str,
        headers: Mapping[str, Any],
        properties: Mapping[str, Any],  # noqa: ARG002 - for subclasses
    ) -> Route:
        """Recompute the route of a stored letter after the connector's options have changed."""
        return self.apply_rules(route, dead_letter_queue, headers)


def _are_names(values: object) -> bool:
    return isinstance(values, list | tuple) and all(isinstance(value, str) and value for value in values)


def _parse_rules(value: object) -> Sequence[Mapping[str, Any]]:
    """Validate one value of the `destinations` option, and return it as a list of rules.

    A plain queue name becomes a single rule that matches every message.
    """
    rules = value if isinstance(value, list | tuple) else [{"queue": value}]
    for rule in rules:
        if not (
            isinstance(rule, Mapping)
            and rule.keys() <= {"queue", "type", "routing_key", "headers"}
            and isinstance(headers := rule.get("headers", {}), Mapping)
            and _are_names([rule.get("queue"), rule.get("type", "*"), rule.get("routing_key", "*"), *headers.values()])
        ):
            raise ValueError(
                "destinations must give a queue's name or a list of rules. A rule has a queue, and can have text "
                "patterns for type, routing_key and each of its headers."
            )
    return rules


def _matches(value: object, pattern: str) -> bool:
    text = value.decode(errors="replace") if isinstance(value, bytes) else str(value)
    return value is not None and fnmatchcase(text, pattern)
