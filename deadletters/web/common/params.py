"""Validation of query parameters. Unknown and repeated parameters are errors, so a typo is never silently ignored."""

from collections.abc import Callable, Iterable
from functools import wraps

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponseBase
from django.utils.translation import gettext as _

from deadletters.base.fields import EXPECTED_TIME, parse_iso_time
from deadletters.web.common.decorators import View
from deadletters.web.common.errors import invalid_request

Check = Callable[[str], str]
"""Takes a parameter's value and returns the problem with it, such as "must be a number", or "" if it is valid."""

MAX_QUOTED_LENGTH = 40
"""The maximum number of characters of an unknown parameter's name that an error message quotes."""


def allow_params[**P](*names: str, **checks: Check) -> Callable[[View[P]], View[P]]:
    """Make a view return 400 for an unknown, repeated or invalid query parameter.

    Args:
        names: Parameters that accept any value.
        checks: Parameters whose value must pass a check.
    """
    allowed = sorted([*names, *checks])

    def find_error(request: HttpRequest) -> str:
        for name, values in request.GET.lists():
            if name not in allowed:
                return _("Unknown parameter “%(name)s”. Allowed parameters: %(allowed)s.") % {
                    "name": name[:MAX_QUOTED_LENGTH],
                    "allowed": ", ".join(allowed) or _("none"),
                }
            if len(values) > 1:
                return _("The parameter “%(name)s” is given more than once.") % {"name": name}
            if name in checks and (problem := checks[name](values[0])):
                return _("The parameter “%(name)s” %(problem)s.") % {"name": name, "problem": problem}
        return ""

    def decorator(view: View[P]) -> View[P]:
        @wraps(view)
        def wrapper(request: HttpRequest, /, *args: P.args, **kwargs: P.kwargs) -> HttpResponseBase:
            if error := find_error(request):
                return invalid_request(request, error)
            return view(request, *args, **kwargs)

        return wrapper

    return decorator


def one_of(choices: Iterable[str]) -> Check:
    """Return a check that accepts only the given values."""
    allowed = tuple(choices)
    return lambda value: "" if value in allowed else _("must be one of %(choices)s") % {"choices": ", ".join(allowed)}


def check_timestamp(value: str) -> str:
    """Return "" if `parse_iso_time` accepts `value`. Otherwise return the problem."""
    try:
        parse_iso_time(value)
    except ValidationError:
        return str(EXPECTED_TIME)
    return ""
