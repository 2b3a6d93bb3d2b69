"""Read connectors, rules, decoders and links from the TOML file that DEADLETTERS_CONFIG names."""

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


def read_config_file() -> dict[str, Any]:
    """Return the file's content as keys of the DEADLETTERS setting, which validates the values, and SIGN_IN.

    `${NAME}` in a string is replaced by that environment variable. Raises SystemExit if the file cannot be used.
    """
    path = env.text(VARIABLE)
    if not path:
        return {}
    try:
        config = _expand(tomllib.loads(Path(path).read_text(encoding="utf-8")))
    except (OSError, ValueError) as error:
        raise SystemExit(f"{VARIABLE}: cannot read {path}: {error}") from None
    if "episode_quiet_seconds" in config:
        raise SystemExit(f"{VARIABLE}: rename episode_quiet_seconds to incident_quiet_seconds in {path}.")
    if unknown := config.keys() - KEYS:
        raise SystemExit(f"{VARIABLE}: unknown key {min(unknown)!r} in {path}.")
    connectors = config.get("connectors", {})
    if not isinstance(connectors, dict) or not all(isinstance(table, dict) for table in connectors.values()):
        raise SystemExit(f"{VARIABLE}: each connector in {path} must be a table, such as [connectors.orders].")
    config["connectors"] = {name: _upper_keys(table) for name, table in connectors.items()}
    return _upper_keys(config)


def get_sign_in_rules(table: object) -> tuple[bool, int]:
    """Return whether a second factor is required, and the minutes after which an idle session ends (0 for never).

    `table` is the file's `[sign_in]`. The environment overrides it. Raises SystemExit for an invalid value.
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
    if isinstance(value, dict):
        return {key: _expand(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_expand(item) for item in value]
    return _REFERENCE.sub(_read_variable, value) if isinstance(value, str) else value


def _read_variable(match: re.Match[str]) -> str:
    if value := env.text(match[1]):
        return value
    raise ValueError(f"the environment variable {match[1]} is not set")
