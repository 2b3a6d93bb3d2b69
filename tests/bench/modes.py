"""The ways to run a handler. The soak and recovery tests register their handler once for each."""

import asyncio
from collections.abc import Callable
from typing import Any

from asgiref.sync import sync_to_async

from queues import Message, handles

MODES: dict[str, dict[str, Any]] = {
    "default": {},
    "concurrent": {"concurrency": 4},
    "async": {"concurrency": 4},
    "batch_commit": {"concurrency": 2, "batch_commit": True},
    "non_atomic": {"concurrency": 4, "atomic": False},
    "async_non_atomic": {"concurrency": 4, "atomic": False},
}


def get_mode(index: int) -> str:
    """Return the modes in rotation."""
    return list(MODES)[index % len(MODES)]


def is_atomic(mode: str) -> bool:
    return MODES[mode].get("atomic", True)


def register_in_all_modes(prefix: str, handler: Callable[[Message], None], **options: Any) -> None:
    """Register a handler for the message types `<prefix>.<mode>`."""

    async def async_handler(message: Message) -> None:
        await asyncio.sleep(0)
        await sync_to_async(handler)(message)

    for mode, mode_options in MODES.items():
        handles(f"{prefix}.{mode}", **mode_options, **options)(async_handler if "async" in mode else handler)
