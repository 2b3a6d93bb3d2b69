"""Skip rendering for a poll if the page's data has not changed.

This works like an ETag. The response to a poll has the header X-Version, of the form "<digest>-<Unix time>".
`polling.js` sends that value back with the next poll. If the digest is still current and the time is recent, the
response is 204 and the view does not run.
"""

import time
from collections.abc import Callable
from functools import wraps
from http import HTTPStatus

from django.http import HttpRequest, HttpResponse, HttpResponseBase

from deadletters.base.digests import get_digest
from deadletters.web.common.decorators import View
from deadletters.web.common.http import wants_fragment

MAX_AGE_SECONDS = 60
"""How long an X-Version value stays valid. Charts, mutes and waiting times change over time even if no data does."""


def skip_unchanged[**P](get_state: Callable[..., object]) -> Callable[[View[P]], View[P]]:
    """Make a view answer a poll with 204 while the result of `get_state` is unchanged, for up to `MAX_AGE_SECONDS`.

    Args:
        get_state: A function that takes the view's arguments. Its result must be cheap to compute, and must change
            whenever the page's data changes. A result of None makes the view run.
    """

    def decorator(view: View[P]) -> View[P]:
        @wraps(view)
        def wrapper(request: HttpRequest, /, *args: P.args, **kwargs: P.kwargs) -> HttpResponseBase:
            if not (wants_fragment(request) and "X-Version" in request.headers):
                return view(request, *args, **kwargs)
            # Read the state before the view runs, so that the next poll detects a change made during rendering.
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
