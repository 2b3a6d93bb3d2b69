"""Create the connectors that the CONNECTORS setting describes."""

import inspect
import re
from collections.abc import Mapping
from functools import cache
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.utils.module_loading import import_string

from deadletters.common.tokens import SOURCE_NAME_PATTERN
from deadletters.conf import conf
from deadletters.connectors.base import Connector, ConnectorError
from deadletters.connectors.remote.connector import RemoteConnector
from deadletters.models import RemoteSource
from queues.core.sources import BROKER, SHORT_NAMES
from queues.masking.text import mask_text
from queues.read_cache import read_once

# The names of the built-in sources, such as the inbox, and other names that a connector must not take.
_RESERVED_NAMES = {*SHORT_NAMES, *SHORT_NAMES.values(), BROKER, "other", "file"}
_KEYS = {"BACKEND", "OPTIONS", "RECEIPTS"}


@cache
def get_connectors() -> Mapping[str, Connector]:
    """Return the configured connectors by name. Raises ImproperlyConfigured for an invalid entry."""
    return {name: _create_connector(name, config) for name, config in conf().connectors.items()}


@read_once
def load_all_connectors() -> Mapping[str, Connector]:
    """Return the configured connectors and those of the remote sources, by name. Makes one query."""
    names = RemoteSource.objects.order_by("name").values_list("name", flat=True)
    return {**get_connectors(), **{name: RemoteConnector(name) for name in names}}


def get_connector(name: str) -> Connector:
    """Return a configured connector. Raises ConnectorError if none has that name."""
    try:
        return get_connectors()[name]
    except KeyError:
        known = ", ".join(get_connectors()) or "none"
        raise ConnectorError(f'No connector named "{name}" is configured. Configured connectors: {known}.') from None


def find_name_problem(name: object) -> str:
    """Validate the name of a connector or a remote source.

    Returns:
        The end of an error sentence, such as "must start with a letter, …", or "" if the name is valid.
    """
    if not isinstance(name, str) or not re.fullmatch(SOURCE_NAME_PATTERN, name):
        return "must start with a letter, and have up to 50 lower-case letters, digits, hyphens and underscores"
    return f"must not be one of {', '.join(sorted(_RESERVED_NAMES))}" if name in _RESERVED_NAMES else ""


def _create_connector(name: str, config: Any) -> Connector:
    setting = f'DEADLETTERS["CONNECTORS"][{name!r}]'
    if problem := find_name_problem(name):
        raise ImproperlyConfigured(f"{setting}: the name {problem}.")
    if not isinstance(config, Mapping) or "BACKEND" not in config or config.keys() - _KEYS:
        raise ImproperlyConfigured(f"{setting} must have a BACKEND, and can have OPTIONS and RECEIPTS.")
    if not isinstance(config.get("RECEIPTS", False), bool):
        raise ImproperlyConfigured(f"{setting}: RECEIPTS must be True or False.")
    try:
        backend = import_string(str(config["BACKEND"]))
    except (ImportError, TypeError, ValueError) as error:
        raise ImproperlyConfigured(
            f"{setting}: the BACKEND {mask_text(str(config['BACKEND']))} cannot be imported. Correct the path, "
            "install the package that it needs, or remove the connector. The connectors for brokers are in "
            f"deadletters.contrib. {mask_text(str(error))}"
        ) from error
    try:
        connector = backend(name, **config.get("OPTIONS", {}))
    except (ImportError, TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"{setting}: {mask_text(str(error))}") from error
    if not isinstance(connector, Connector):
        raise ImproperlyConfigured(f"{setting}: BACKEND must be a subclass of deadletters.connectors.Connector.")
    if inspect.iscoroutinefunction(inspect.unwrap(connector.redeliver)):  # It would return without sending anything.
        raise ImproperlyConfigured(f"{setting}: the BACKEND's redeliver() cannot be async. Define it with `def`.")
    # `Connector.kind` has replaced these two attributes.
    if getattr(connector, "runs_in_consumers", False) or getattr(connector, "is_confined", False):
        raise ImproperlyConfigured(f"{setting}: replace the BACKEND's runs_in_consumers and is_confined with its kind.")
    connector.sends_receipts = config.get("RECEIPTS", connector.sends_receipts)
    return connector


def _clear_cache(*, setting: str, **_: Any) -> None:
    if setting == "DEADLETTERS":
        get_connectors.cache_clear()


setting_changed.connect(_clear_cache)
