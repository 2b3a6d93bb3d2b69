"""Describe the call that a beat entry makes, so that another process can make the same call once.

The arguments of a `beat_schedule` are not stored, and a web process can have other settings than beat. So beat stores
a digest of each call, and a process may send an entry only if its own call has that digest.
"""

import json
import pickle
from collections.abc import Mapping
from datetime import datetime
from typing import Any, NamedTuple, Self

from celery import Celery
from django.utils.crypto import salted_hmac

_BEAT_HEADER = "celery_beat_task"
"""Beat adds this header to each task, and thereby to the entry's own `headers` option, if there is one."""


class Call(NamedTuple):
    """An entry's task, arguments and options, without the options that suit only one run."""

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    options: dict[str, Any]

    @classmethod
    def from_item(cls, item: Mapping[str, Any]) -> Self:
        """Convert an item of `beat_schedule`. Raises TypeError or ValueError if a part has the wrong type."""
        options = dict(item.get("options") or {})
        options.pop("task_id", None)
        options.pop("eta", None)
        if isinstance(options.get("expires"), datetime | str):  # A number of seconds counts from each send.
            del options["expires"]
        options["headers"] = {**(options.get("headers") or {}), _BEAT_HEADER: True}
        return cls(str(item["task"]), list(item.get("args") or ()), {**(item.get("kwargs") or {})}, options)


def get_call_digest(item: Mapping[str, Any], app: Celery) -> str:
    """Return the digest of an item of `beat_schedule` and of its route, or "" if its call cannot be compared.

    The digest is keyed with SECRET_KEY, so that a reader of the database cannot check a guess at an argument.
    """
    try:
        call = Call.from_item(item)
        text = json.dumps([_normalize(call), _describe_route(call, app)])
    except Exception:  # Pickling an argument runs the project's code.
        return ""
    return salted_hmac("deadletters.schedule", text, algorithm="sha256").hexdigest()


def _describe_route(call: Call, app: Celery) -> list[str]:
    """Return the destination that the app's settings give a call. The task's own options are code, which is shared."""
    if call.options.get("queue"):
        return []
    try:
        route = app.amqp.router.lookup_route(call.task, call.args, call.kwargs, dict(call.options)) or {}
    except Exception:  # A router is the project's code, and may need the task, which not every process has imported.
        return []
    options = {"queue": route} if isinstance(route, str) else route
    parts = [options.get("queue") or app.conf.task_default_queue, options.get("exchange"), options.get("routing_key")]
    return [str(getattr(part, "name", part)) for part in parts]


def _normalize(value: object) -> object:
    """Return a value's JSON form, which does not depend on the order of a set or of a dictionary."""
    if isinstance(value, Mapping):
        return {"items": sorted(map(_normalize, value.items()), key=str)}
    if isinstance(value, set | frozenset):
        return {"set": sorted(map(_normalize, value), key=str)}
    if isinstance(value, list | tuple):
        return [_normalize(each) for each in value]
    return pickle.dumps(value, protocol=5).hex()  # `repr` can omit fields, or include a memory address.
