"""Answer a poll without rendering its page, if nothing has changed.

A poll sends the header X-Version, with the value of the last response that it showed. See `polling.js`.
"""

import time
from collections.abc import Callable
from functools import wraps
from http import HTTPStatus
from typing import ParamSpec

from django.http import HttpRequest, HttpResponse, HttpResponseBase

from deadletters.base.digests import get_digest
from deadletters.web.common.decorators import View
from deadletters.web.common.http import wants_fragment

P = ParamSpec("P")

MAX_AGE_SECONDS = 60
"""A version expires, because charts, mutes and waits also change with the clock."""


def skip_unchanged(get_state: Callable[..., object]) -> Callable[[View[P]], View[P]]:
    """Make a view answer a poll with 204 while its state is the same, for up to `MAX_AGE_SECONDS`.

    Args:
        get_state: Takes the view's arguments. Returns values that are cheap to read and change when the page does,
            or None if there are no such values. It runs before the view, so the next poll finds a concurrent change.
    """

    def decorator(view: View[P]) -> View[P]:
        @wraps(view)
        def wrapper(request: HttpRequest, /, *args: P.args, **kwargs: P.kwargs) -> HttpResponseBase:
            if not (wants_fragment(request) and "X-Version" in request.headers):
                return view(request, *args, **kwargs)
            state = get_state(request, *args, **kwargs)
            digest = get_digest(request.get_full_path(), state)
            now = int(time.time())
            client_version = request.headers["X-Version"]
            unexpired_versions = (f"{digest}-{now - age}" for age in range(MAX_AGE_SECONDS))
            if state is not None and client_version in unexpired_versions:
                return HttpResponse(status=HTTPStatus.NO_CONTENT, headers={"X-Version": client_version})
            response = view(request, *args, **kwargs)
            response["X-Version"] = f"{digest}-{now}"
            return response

        return wrapper

    return decorator
