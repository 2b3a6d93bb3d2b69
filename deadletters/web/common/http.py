"""Request and response helpers shared by the views."""

from collections.abc import Iterable, Iterator
from datetime import UTC, tzinfo
from functools import cache
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo, available_timezones

from django.contrib import messages
from django.http import HttpRequest
from django.shortcuts import resolve_url
from django.urls import ResolverMatch
from django.utils.http import url_has_allowed_host_and_scheme
from django_htmx.middleware import HtmxDetails

from deadletters.base.filters import LetterFilter
from deadletters.base.timeouts import statement_timeout
from deadletters.conf import conf
from deadletters.lifecycle.transitions import Cancellation
from deadletters.web.common.routing import resolve_path

PAGE_URL_NAMES = {
    "overview",
    "overview_section",
    "search",
    "letter_list",
    "bulk_confirm",
    "letter_detail",
    "payload_edit",
    "payload_version",
    "letter_purge",
    "subject_erase",
    "group_list",
    "group_detail",
    "group_merge",
    "common_attributes",
    "group_by_fingerprint",
    "subject_list",
    "affected_list",
    "subject_detail",
    "run_list",
    "run_detail",
    "run_preview",
    "run_patch",
    "run_destination",
    "letter_destination",
    "policy_list",
    "policy_add",
    "policy_edit",
    "policy_delete",
    "audit_list",
    "queue_overview",
    "message_list",
    "message_detail",
    "blocked_stream_list",
    "schedule_list",
    "schedule_run",
    "worker_list",
    "source_list",
    "source_detail",
    "saved_view_detail",
}
"""Names of the URLs that render a full page and can be redirect targets, unlike actions, fragments and downloads."""

_timezone_names = cache(available_timezones)  # Cached because each call scans the file system.


def wants_fragment(request: HttpRequest) -> bool:
    """Return True if htmx is requesting a part of a page.

    htmx also sends a request to restore a page from the browser history. That request needs the whole page, so the
    result is False.
    """
    htmx = HtmxDetails(request)
    return bool(htmx and not htmx.history_restore_request)


def get_viewer_timezone(request: HttpRequest) -> tzinfo:
    """Return the user's time zone, or UTC if it is missing or unknown.

    `times.js` stores the zone in a cookie. A form can also submit the zone in which it was rendered, as the field
    `zone`. That field takes precedence, because the cookie may have changed in the meantime.
    """
    name = request.POST.get("zone") or request.COOKIES.get("deadletters_zone", "")
    return ZoneInfo(name) if name in _timezone_names() else UTC


def get_referring_page(request: HttpRequest, default: str = "deadletters:overview") -> str:
    """Return the path and query string of the page that sent the request, as a safe redirect target.

    Falls back to `default`, a URL or URL name, if the referrer is missing, is on another site, or is a dashboard URL
    that does not render a full page.
    """
    url = request.headers.get("HX-Current-URL") or request.headers.get("Referer") or ""
    if not url_has_allowed_host_and_scheme(url, {request.get_host()}):
        return resolve_url(default)
    parts = urlsplit(url)
    match = _resolve_dashboard_url(parts.path)
    if match and match.url_name not in PAGE_URL_NAMES:
        return resolve_url(default)
    page = f"{parts.path}?{parts.query}" if parts.query else parts.path
    # Check again without the host, because a browser reads a path such as //other.example/ as another site.
    is_local = page.startswith("/") and url_has_allowed_host_and_scheme(page, allowed_hosts=None)
    return page if is_local else resolve_url(default)


def get_list_url(filters: LetterFilter, **changes: str) -> str:
    """Return the URL of the letter list for a filter.

    Each keyword in `changes` overrides a query parameter. An empty value removes the parameter.
    """
    # An empty filter becomes "?status=", because without a query string the list would show only open letters.
    return f"{resolve_url('deadletters:letter_list')}?{filters.query(**changes) or 'status='}"


def get_parent_page(request: HttpRequest) -> str:
    """Return the nearest page above the request's path, such as /letters/<id>/ for /letters/<id>/notes."""
    for path in _iter_parent_paths(request.path):
        match = _resolve_dashboard_url(path)
        if match and match.url_name in PAGE_URL_NAMES:
            # Keep the query string only for a detail page, which takes the same parameters as its actions. A list
            # page would read them as filters. A detail page has an ID in its path, except for `subject_detail`.
            is_detail = match.kwargs or match.url_name == "subject_detail"
            query = request.GET.urlencode() if is_detail else ""
            return f"{path}?{query}" if query else path
    return resolve_url("deadletters:overview")


def _iter_parent_paths(path: str) -> Iterator[str]:
    """Yield each path above `path`, nearest first, with and then without a trailing slash."""
    parent = path.rstrip("/")
    while "/" in parent:
        parent = parent.rpartition("/")[0]
        yield f"{parent}/"
        yield parent


def stream_with_timeout[T](chunks: Iterable[T]) -> Iterator[T]:
    """Yield the chunks of a streaming response, producing each under the page's statement timeout.

    Django reads the chunks after the view has returned, when the view's own timeout no longer applies.
    """
    iterator = iter(chunks)
    while True:
        with statement_timeout(conf().page_timeout_seconds):
            chunk = next(iterator, None)
        if chunk is None:
            return
        yield chunk


def _resolve_dashboard_url(path: str) -> ResolverMatch | None:
    match = resolve_path(path)
    return match if match and match.app_name == "deadletters" else None


def report_cancellation(request: HttpRequest, cancellation: Cancellation) -> None:
    """Tell the user how many queued recoveries an action has cancelled.

    The message is a warning if some recoveries could not be cancelled and may still run. There is no message if the
    action affected no recovery.
    """
    if cancellation:
        # `too_late` has the recoveries that may still run. `has_more` means that there were too many to examine all.
        level = messages.WARNING if cancellation.too_late or cancellation.has_more else messages.SUCCESS
        messages.add_message(request, level, cancellation.describe())
