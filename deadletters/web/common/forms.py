"""What comes in an address or a form, read or refused."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import wraps
from typing import Concatenate, ParamSpec, TypeVar

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponseBase, QueryDict
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.exceptions import error_field, error_message, field_error
from deadletters.filters.base import ListFilter
from deadletters.letters import services
from deadletters.web.common.errors import not_understood

Filter = TypeVar("Filter", bound=ListFilter)

MOMENTS = ("muted_until",)
COUNTS = ("muted_until_count",)
_NO_TIME = gettext_noop("must be a time with its zone, such as 2026-01-31T12:00:00+00:00")


@dataclass(frozen=True, kw_only=True)
class Form:
    """A triage form as it is shown: texts by field, what is wrong with one, and what others wrote meanwhile."""

    values: Mapping[str, str]
    errors: Mapping[str, str] = field(default_factory=dict)
    theirs: Mapping[str, str] = field(default_factory=dict)
    reason: str = ""


P = ParamSpec("P")
Page = Callable[Concatenate[HttpRequest, P], HttpResponseBase]


Check = Callable[[str], str]
"""Says what is wrong with a text; empty where nothing is."""


def takes(*names: str, **checked: Check) -> Callable[[Page[P]], Page[P]]:
    """Answer 400 with the reason to an address with other parameters than these, or with one of them twice.

    checked: parameters whose values are looked at too.
    """
    known = (*names, *checked)

    def gate(view: Page[P]) -> Page[P]:
        @wraps(view)
        def read(request: HttpRequest, /, *args: P.args, **kwargs: P.kwargs) -> HttpResponseBase:
            if wrong := _wrong(request, known) or _wrong_value(request, checked):
                return not_understood(request, wrong)
            return view(request, *args, **kwargs)

        return read

    return gate


def among(values: Iterable[str]) -> Check:
    """Return the check of a parameter that is one of a few words."""
    known = tuple(values)
    return lambda given: (
        ""
        if given in known
        else _("is “%(given)s”; known are %(known)s") % {"given": given[:40], "known": ", ".join(known)}
    )


def time_with_zone(given: str) -> str:
    """Check a parameter that is a time as the pages write it, or empty."""
    if not given:
        return ""
    try:
        moment = datetime.fromisoformat(given)
        return "" if moment.tzinfo and moment.astimezone(UTC) else _(_NO_TIME)
    except (ValueError, OverflowError):
        return _(_NO_TIME)


def _wrong(request: HttpRequest, names: Sequence[str]) -> str:
    """Say what of an address is not understood; empty where all is."""
    if unknown := sorted(set(request.GET) - set(names)):
        known = _("known are %(known)s") % {"known": ", ".join(sorted(names))} if names else _("this page has none")
        return _("There is no parameter “%(name)s”; %(known)s.") % {"name": unknown[0][:40], "known": known}
    twice = next((name for name, values in request.GET.lists() if len(values) > 1), None)
    return _("The parameter “%(name)s” is given more than once; once is enough.") % {"name": twice} if twice else ""


def _wrong_value(request: HttpRequest, checked: Mapping[str, Check]) -> str:
    given = ((name, check(request.GET[name])) for name, check in checked.items() if name in request.GET)
    return next(
        (
            _("The parameter “%(name)s” %(problem)s.") % {"name": name, "problem": problem}
            for name, problem in given
            if problem
        ),
        "",
    )


def filter_of(request: HttpRequest, kind: type[Filter]) -> Filter:
    """Read a filter from the address; raises ValidationError, also for one that is given twice."""
    filter_once(request)
    return kind.parse(request.GET.dict())


def filter_once(request: HttpRequest) -> None:
    """Raise ValidationError where an address gives one twice."""
    for name, values in request.GET.lists():
        if len(values) > 1:
            raise ValidationError(
                _("The filter “%(name)s” is given %(n)s times; once is enough.") % {"name": name[:40], "n": len(values)}
            )


def form_of(row: object, fields: Sequence[str]) -> Form:
    """Return the form that a row fills."""
    return Form(values=_texts(row, fields))


def refused_form(
    request: HttpRequest, row: object, fields: Sequence[str], *, wrong: ValidationError | None = None
) -> Form:
    """Return the form as it was sent: with what is wrong, or where nothing is, with what others wrote meanwhile."""
    present = _texts(row, fields)
    typed = {name: request.POST.get(name, present[name]) for name in fields}
    theirs = {} if wrong else {name: text or "–" for name, text in present.items() if text != typed[name]}
    errors = {error_field(wrong): error_message(wrong)} if wrong else {}
    return Form(values=typed, errors=errors, theirs=theirs, reason=request.POST.get("reason", ""))


def changes_of(request: HttpRequest, row: object, fields: Sequence[str]) -> Mapping[str, object]:
    """Return the fields whose text was changed, as their types; raises ValidationError for a text that is not one."""
    present = _texts(row, fields)
    typed = {name: request.POST.get(name, text).strip() for name, text in present.items()}
    return {name: read(name, text) for name, text in typed.items() if text != present[name]}


def reason_of(request: HttpRequest) -> str:
    """Return the reason that a form gives, as much of it as is kept."""
    return reason_in(request.POST)


def reason_in(typed: QueryDict) -> str:
    """Return the reason in what a form gave."""
    reason: str = typed.get("reason", "")
    return reason.strip()[: services.MAX_NOTE]


def _texts(row: object, fields: Sequence[str]) -> dict[str, str]:
    return {name: _text(getattr(row, name)) for name in fields}


def _text(value: object) -> str:
    return minutes(value) if isinstance(value, datetime) else "" if value is None else str(value)


def minutes(at: datetime) -> str:
    """Return a time as a field for one holds it, in the viewer's zone."""
    return f"{timezone.localtime(at):%Y-%m-%dT%H:%M}"


def read(name: str, text: str) -> object:
    """Read the text of a triage column as its type; raises ValidationError for one that is not one."""
    if name in MOMENTS:
        return moment_of(name, text)
    if name in COUNTS:
        return _count(name, text)
    return text


def moment_of(name: str, text: str) -> datetime | None:
    """Read a time, in the viewer's zone where it names none; raises ValidationError."""
    if not text:
        return None
    try:
        moment = datetime.fromisoformat(text)
        return (moment if moment.tzinfo else timezone.make_aware(moment)).astimezone(UTC)
    except (ValueError, OverflowError) as exc:
        raise field_error(name, _("must be a date and a time, such as 2026-01-31T12:00")) from exc


def _count(name: str, text: str) -> int | None:
    if not text:
        return None
    if not (text.isascii() and text.isdigit() and len(text) <= 10):
        raise field_error(name, _("must be a whole number"))
    return int(text)
