"""Make an admin view answer 503 once a later release has migrated the database. See `queues.upgrading`."""

from collections.abc import Callable
from functools import partial, wraps

from django.db import Error, transaction
from django.http import HttpRequest, HttpResponseBase
from django.template.response import SimpleTemplateResponse

from queues import upgrading


def guard_view(view: Callable[..., HttpResponseBase]) -> Callable[..., HttpResponseBase]:
    """Wrap an admin view, so that it does not run on a newer schema, and answers 503 if `migrate` interrupts it."""

    # In the failed transaction of ATOMIC_REQUESTS, no query could find the cause of an error.
    @transaction.non_atomic_requests
    @wraps(view)
    def wrapper(request: HttpRequest, *args: object, **kwargs: object) -> HttpResponseBase:
        def respond() -> HttpResponseBase:
            upgrading.check_schema()
            return view(request, *args, **kwargs)

        response = _catch_upgrade(request, respond)
        if isinstance(response, SimpleTemplateResponse):
            # The template makes queries too. Rendering it here would keep middleware from changing its context.
            response.render = partial(_catch_upgrade, request, response.render)  # type: ignore[method-assign,assignment]
        return response

    return wrapper


def _catch_upgrade(request: HttpRequest, respond: Callable[[], HttpResponseBase]) -> HttpResponseBase:
    try:
        return respond()
    except Error as error:
        if not upgrading.is_caused_by_upgrade(error):
            raise
        return upgrading.respond_with_text(request)
