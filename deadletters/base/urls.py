"""Build the links that leave the dashboard, as in alerts, copied reports and the client's check."""

from urllib.parse import urlsplit

from django.conf import settings
from django.http import HttpRequest
from django.urls import get_script_prefix, reverse
from django.utils.encoding import iri_to_uri

from deadletters.conf import conf


def build_public_url(path: str, request: HttpRequest | None = None) -> str:
    """Return the full URL of a path that `reverse()` has returned in this thread.

    The scheme and host come from BASE_URL, or else from `request`. Without either, the result is only a path.

    Django knows the script prefix only in the main thread and in threads that serve requests, so a worker's `path` may
    lack it. It is therefore always replaced: by the path of BASE_URL, or else by FORCE_SCRIPT_NAME.
    """
    if request and not conf().base_url:
        return request.build_absolute_uri(path)
    base_url = urlsplit(conf().base_url)
    base_path = iri_to_uri(base_url.path).rstrip("/")
    thread_prefix = iri_to_uri(get_script_prefix()).rstrip("/")
    prefix = iri_to_uri(settings.FORCE_SCRIPT_NAME or thread_prefix).rstrip("/")
    if base_path and base_path != prefix:
        # BASE_URL may be the URL of the overview, whose "/dead-letters" is already part of `path`.
        overview_path = reverse("deadletters:overview").removeprefix(thread_prefix).rstrip("/")
        prefix = base_path.removesuffix(overview_path) or prefix
    return base_url._replace(path=prefix).geturl() + path.removeprefix(thread_prefix)
