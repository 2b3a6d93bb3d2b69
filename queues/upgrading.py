"""Answer a request with 503 once a later release has migrated the database, until this web server is replaced.

A host project installs no middleware for this. Each kind of view looks at the schema itself, before it writes anything.
"""

from http import HTTPStatus

from django.db import DatabaseError, Error
from django.http import HttpRequest, HttpResponse
from django.utils.cache import add_never_cache_headers
from django.utils.log import log_response
from django.utils.translation import gettext as _

from queues import schema
from queues.db import fetch_value

CODE = "upgrading"
"""The `code` of the API's error response."""
RETRY_AFTER_SECONDS = 10


class SchemaIsNewer(DatabaseError):
    """A later release has migrated the database."""


def check_schema() -> None:
    """Raise `SchemaIsNewer` if a later release has migrated the database. This makes one query."""
    if schema.is_newer():
        raise SchemaIsNewer


def is_caused_by_upgrade(error: BaseException) -> bool:
    """Return True for `SchemaIsNewer`, and for a statement that has failed during or after a later `migrate`.

    `migrate` can change the schema after a request has checked it. Roll back the failed statement before this call.
    """
    if isinstance(error, SchemaIsNewer):
        return True
    # Without an SQLSTATE, the server has not answered, and another query would only wait for it again.
    if not isinstance(error, Error) or not getattr(error.__cause__, "sqlstate", None):
        return False
    # A migration with several transactions changes the schema before Django records it, so also look at the lock.
    is_migrating = f"NOT pg_try_advisory_xact_lock_shared({schema.MIGRATE_LOCK})"
    try:
        return bool(fetch_value(f"SELECT {is_migrating} OR {schema.build_newer_condition()}"))
    except Error:
        return False


def get_message() -> str:
    return _("An upgrade of Deadletters is under way. Try again shortly.")


def add_retry_after(request: HttpRequest, response: HttpResponse) -> HttpResponse:
    """Complete and return the 503 response to a request during an upgrade."""
    response["Retry-After"] = str(RETRY_AFTER_SECONDS)
    add_never_cache_headers(response)
    # Django would log the status 503 as an error, and so mail the ADMINS about every poll and heartbeat.
    log_response("Upgrade under way: %s", request.path, response=response, request=request, level="warning")
    return response


def respond_with_text(request: HttpRequest) -> HttpResponse:
    """Return the 503 response as plain text, which needs neither the database nor a theme's templates."""
    status = HTTPStatus.SERVICE_UNAVAILABLE
    response = HttpResponse(get_message(), status=status, content_type="text/plain; charset=utf-8")
    return add_retry_after(request, response)
