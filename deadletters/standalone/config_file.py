"""Read the TOML file that DEADLETTERS_CONFIG names. It holds structured settings, such as connectors and links."""

import re
import tomllib
from pathlib import Path
from typing import Any

from deadletters.standalone.environment import env

VARIABLE = "DEADLETTERS_CONFIG"
KEYS = {
    "connectors",
    "subject_rules",
    "decoders",
    "links",
    "subject_links",
    "observation_seconds",
    "incident_quiet_seconds",
    "sign_in",
}
MAX_IDLE_MINUTES = 365 * 24 * 60

_REFERENCE = re.compile(r"\$\{([A-Za-z_][A-Za-z0-9_]*)\}")
"""Matches a reference to an environment variable, such as `${KAFKA_PASSWORD}`."""


def read_config_file() -> dict[str, Any]:
    """Return the settings in the configuration file, with upper-case keys, or {} if no file is configured.

    The key `SIGN_IN` is for `get_sign_in_rules`. All other keys belong in the `DEADLETTERS` setting, and their values
    are validated later with that setting. `${NAME}` in a string is replaced by the environment variable NAME.

    Raises:
        SystemExit: The file is unreadable or malformed, has an unknown key, or refers to an unset variable.
    """
    path = env.text(VARIABLE)
    if not path:
        return {}
    try:
        config = _expand(tomllib.loads(Path(path).read_text(encoding="utf-8-sig")))
    except UnicodeError:
        raise SystemExit(f"{VARIABLE}: {path} is not UTF-8. Save it in that encoding.") from None
    except (OSError, ValueError) as error:
        raise SystemExit(f"{VARIABLE}: cannot read {path}: {error}") from None
    if unknown := config.keys() - KEYS:
        raise SystemExit(f"{VARIABLE}: unknown key {min(unknown)!r} in {path}.")
    connectors = config.get("connectors", {})
    if not isinstance(connectors, dict) or not all(isinstance(table, dict) for table in connectors.values()):
        raise SystemExit(f"{VARIABLE}: each connector in {path} must be a table, such as [connectors.orders].")
    config["connectors"] = {name: _upper_keys(table) for name, table in connectors.items()}
    return _upper_keys(config)


def get_sign_in_rules(table: object) -> tuple[bool, int]:
    """Return whether a second factor is required, and the minutes after which an idle session ends (0 for never).

    `table` is the `[sign_in]` table of the configuration file. Environment variables override its values. Raises
    SystemExit for an invalid value.
    """
    if not isinstance(table, dict) or table.keys() - {"require_second_factor", "idle_minutes"}:
        raise SystemExit(f"{VARIABLE}: [sign_in] must be a table with only require_second_factor and idle_minutes.")
    is_required = table.get("require_second_factor", False)
    minutes = table.get("idle_minutes", 0)
    if not isinstance(is_required, bool):
        raise SystemExit(f"{VARIABLE}: require_second_factor must be true or false.")
    if type(minutes) is not int or not 0 <= minutes <= MAX_IDLE_MINUTES:
        raise SystemExit(f"{VARIABLE}: idle_minutes must be an integer from 0 to {MAX_IDLE_MINUTES}.")
    return (
        env.flag("DEADLETTERS_REQUIRE_SECOND_FACTOR", default=is_required),
        env.number("DEADLETTERS_IDLE_MINUTES", default=minutes, minimum=0, maximum=MAX_IDLE_MINUTES),
    )


def _upper_keys(table: dict[str, Any]) -> dict[str, Any]:
    return {key.upper(): value for key, value in table.items()}


def _expand(value: Any) -> Any:
    """Return a TOML value with each `${NAME}` in its strings replaced by that environment variable, at any depth."""
    if isinstance(value, dict):
        return {key: _expand(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_expand(item) for item in value]
    return _REFERENCE.sub(_read_variable, value) if isinstance(value, str) else value


def _read_variable(match: re.Match[str]) -> str:
    if value := env.text(match[1]):
        return value
    raise ValueError(f"the environment variable {match[1]} is not set")
