"""Read connectors, subject rules and decoders from the TOML file that DEADLETTERS_CONFIG names."""

import re
import tomllib
from pathlib import Path
from typing import Any

from deadletters.standalone.environment import env

VARIABLE = "DEADLETTERS_CONFIG"

_REFERENCE = re.compile(r"\$\{([A-Za-z_][A-Za-z0-9_]*)\}")


def read_config_file() -> dict[str, Any]:
    """Return the file's content as keys of the DEADLETTERS setting, which validates the values.

    `${NAME}` in a string is replaced by that environment variable. Raises SystemExit if the file cannot be used.
    """
    path = env.text(VARIABLE)
    if not path:
        return {}
    try:
        config = _expand(tomllib.loads(Path(path).read_text(encoding="utf-8")))
    except (OSError, ValueError) as error:
        raise SystemExit(f"{VARIABLE}: cannot read {path}: {error}") from None
    if unknown := config.keys() - {"connectors", "subject_rules", "decoders", "observation_seconds"}:
        raise SystemExit(f"{VARIABLE}: unknown key {min(unknown)!r} in {path}.")
    connectors = config.get("connectors", {})
    if not isinstance(connectors, dict) or not all(isinstance(table, dict) for table in connectors.values()):
        raise SystemExit(f"{VARIABLE}: each connector in {path} must be a table, such as [connectors.orders].")
    config["connectors"] = {name: _upper_keys(table) for name, table in connectors.items()}
    return _upper_keys(config)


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
