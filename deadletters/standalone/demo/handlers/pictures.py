"""The demo shop's handlers for pictures and reports. They simulate a memory error, a worker crash and a full disk."""

import os
import signal
import time
from typing import Any

from deadletters.standalone.demo.handlers.common import get_subjects
from queues import Message, Subject, attributed, handles

SLOW_SECONDS = 1.5


@handles("shop.ResizePicture", max_attempts=2)
def resize_picture(message: Message) -> None:
    """Resize a picture. The "worker crash" scenario kills the worker process."""
    picture = message.payload
    with attributed(*get_subjects(picture), Subject("picture", f"{picture['order_id']}-{picture['number']}")):
        if picture["number"] == 1 and picture.get("scenario") == "worker crash":
            os.kill(os.getpid(), signal.SIGKILL)
        if picture["number"] == 2 and picture.get("scenario") == "huge picture":
            _decode(picture)


def _decode(picture: dict[str, Any]) -> None:
    raise MemoryError(f"picture of order {picture['order_id']}: 48000 x 32000 pixels")


@handles("shop.WriteReport", max_attempts=2)
def write_report(message: Message) -> None:
    """Pretend to write a slow report. The handler fails with a "disk full" error, and succeeds after a recovery."""
    with attributed(*get_subjects(message.payload)):
        time.sleep(SLOW_SECONDS)
        if message.meta.cycle == 1:  # Each recovery increases `cycle`.
            raise OSError(28, "No space left on device", f"/srv/reports/{message.payload['order_id']}.pdf")
