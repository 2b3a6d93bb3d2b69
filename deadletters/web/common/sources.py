"""The `source` parameter of the pages that have no list filter: the overview and the page of a group."""

from django.core.exceptions import ValidationError
from django.http import HttpRequest
from django.utils.translation import gettext as _

from deadletters.base.exceptions import error_message
from deadletters.base.filters import GroupFilter
from deadletters.base.filters.letters import SingleSourceField
from deadletters.triage.letters.queries.sources import check_source


def check_source_param(value: str) -> str:
    """Accept one known source, or an empty value for all sources. For `allow_params`."""
    try:
        check_source(SingleSourceField().clean(value))
    except ValidationError as error:
        return _("is invalid. %(error)s") % {"error": error_message(error).removesuffix(".")}
    return ""


def get_source_filter(request: HttpRequest) -> GroupFilter:
    """Return a filter with only the request's source, which `check_source_param` has accepted."""
    return GroupFilter(source=request.GET.get("source", "").strip())


def add_source(url: str, filters: GroupFilter) -> str:
    """Return a URL that has no query string, with the filter's source."""
    return f"{url}?{filters.query()}" if filters.source else url
