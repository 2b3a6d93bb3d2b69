"""The `DEADLETTERS` setting, with defaults and validation."""

from collections.abc import Sequence
from dataclasses import dataclass, fields
from functools import cache
from typing import Any

from django.conf import settings
from django.core.signals import setting_changed

from queues.core.exceptions import InvalidSetting

MAX_SECTION_TIMEOUT_SECONDS = 60
MAX_PAGE_TIMEOUT_SECONDS = 600
MAX_PATHS = 100


@dataclass(frozen=True, kw_only=True)
class Conf:
    """The validated settings. Each attribute is the lower-case form of a key in `DEADLETTERS`."""

    in_app_paths: Sequence[str] = ()
    """Path prefixes whose traceback frames count as application code, even if they look like library frames."""

    section_timeout_seconds: float = 2
    """The statement timeout for optional sections (overview panels and counts). The page renders without them."""

    page_timeout_seconds: float = 10
    """The statement timeout for all other queries of a dashboard request. Exceeding it returns 503."""

    def __post_init__(self) -> None:
        _check_seconds("SECTION_TIMEOUT_SECONDS", self.section_timeout_seconds, MAX_SECTION_TIMEOUT_SECONDS)
        _check_seconds("PAGE_TIMEOUT_SECONDS", self.page_timeout_seconds, MAX_PAGE_TIMEOUT_SECONDS)
        paths = self.in_app_paths
        if not (isinstance(paths, list | tuple) and len(paths) <= MAX_PATHS and all(map(_is_path, paths))):
            raise InvalidSetting("IN_APP_PATHS", paths, f"a list of at most {MAX_PATHS} non-empty path prefixes")


def _check_seconds(name: str, value: object, maximum: int) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value <= maximum:
        raise InvalidSetting(name, value, f"a number of seconds, more than 0 and at most {maximum}")


def _is_path(value: object) -> bool:
    return isinstance(value, str) and bool(value.strip())


@cache
def conf() -> Conf:
    """Return the current settings. Raises InvalidSetting for an unknown key or an invalid value."""
    values: dict[str, Any] = {name.lower(): value for name, value in getattr(settings, "DEADLETTERS", {}).items()}
    allowed = {field.name for field in fields(Conf)}
    for name, value in values.items():
        if name not in allowed:
            raise InvalidSetting(
                name.upper(), value, "a known setting: " + ", ".join(sorted(key.upper() for key in allowed))
            )
    return Conf(**values)


def _clear_cache(*, setting: str, **_: Any) -> None:
    if setting == "DEADLETTERS":
        conf.cache_clear()


setting_changed.connect(_clear_cache)
