"""Build the API's JSON responses, and turn exceptions into error responses.

Every error has the form `{"code": ..., "detail": ..., "errors": [{"field": ..., "message": ...}]}`.
"""

from collections.abc import Iterator, Mapping
from http import HTTPStatus
from typing import Any

from django.contrib.auth.decorators import login_not_required
from django.core.exceptions import (
    NON_FIELD_ERRORS,
    ObjectDoesNotExist,
    PermissionDenied,
    RequestDataTooBig,
    ValidationError,
)
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.csrf import csrf_exempt
from rest_framework import exceptions
from rest_framework.settings import api_settings

from deadletters.base.exceptions import StaleChange, UnreadableBody, error_message
from deadletters.base.source_permissions import SourceDenied
from deadletters.base.timeouts import is_timeout
from deadletters.common.json_text import dump_json
from deadletters.erasure import services as erasure
from deadletters.exports.shapes import List, Nested, Shape, Text
from queues import schema, upgrading
from queues.logs import get_logger

log = get_logger(__name__)

RETRY_AFTER_SECONDS = 10
STATE_CONFLICTS = {
    "wrong_status",
    "has_warnings",
    "ended",
    "not_ready",
    "not_running",
    "not_paused",
    "not_waiting",
    *erasure.CONFLICTS,
}
"""The `ValidationError` codes for an action that the record's state forbids. They give HTTP 409 instead of 422."""

_FIELD_ERROR = Shape("FieldError", field=Text(null=True), message=Text())
ERROR = Shape("Error", code=Text(), detail=Text(), errors=List(Nested(_FIELD_ERROR)))


def json_response(data: Any, status: int = HTTPStatus.OK) -> HttpResponse:
    """Return `data` as a JSON response. Unlike `JsonResponse`, this keeps the exact digits of numbers in payloads."""
    # UTF-8 cannot encode a lone surrogate. `backslashreplace` writes it as \ud800, for example, which is valid JSON.
    content = dump_json(data).encode(errors="backslashreplace")
    return HttpResponse(content, status=status, content_type="application/json")


def error_response(status: int, code: str, detail: str, errors: Any = ()) -> HttpResponse:
    """Return an error response in the API's standard form.

    Args:
        code: A stable identifier for programs, such as "not_found".
        detail: A sentence for the user.
        errors: A list of messages, or a mapping from field names to such lists. Mappings can be nested, as in the
            errors of a nested serializer.
    """
    return json_response(ERROR.serialize(code=code, detail=detail, errors=_flatten(errors)), status)


def invalid_response(status: int, errors: Any) -> HttpResponse:
    """Return an error for invalid parameters or fields."""
    return error_response(status, "invalid", _("The request is invalid. Nothing was changed."), errors)


def retry_response(status: int, code: str, detail: str, *, seconds: int) -> HttpResponse:
    """Return an error response whose Retry-After header tells the client to repeat the request after `seconds`."""
    response = error_response(status, code, detail)
    response["Retry-After"] = str(seconds)
    return response


def upgrade_response(request: HttpRequest) -> HttpResponse:
    """Return 503 for a request that reached this web server after a later release had migrated the database."""
    response = error_response(HTTPStatus.SERVICE_UNAVAILABLE, upgrading.CODE, upgrading.get_message())
    return upgrading.add_retry_after(request, response)


@csrf_exempt
@login_not_required
def not_found(request: HttpRequest) -> HttpResponse:
    """The view for a URL that matches no endpoint."""
    if schema.is_newer():  # The later release may have this endpoint.
        return upgrade_response(request)
    return error_response(HTTPStatus.NOT_FOUND, "not_found", _("There is no such URL."))


def get_errors(error: ValidationError) -> Mapping[str, list[str]]:
    """Return the messages of Django's `ValidationError` by field."""
    return error.message_dict if hasattr(error, "error_dict") else {NON_FIELD_ERRORS: error.messages}


def respond_to_exception(error: Exception, field_names: Mapping[str, str]) -> HttpResponse | None:  # noqa: C901 - one case per exception type
    """Return the error response for an exception, or None if the exception is unexpected and should propagate.

    `field_names` maps the field names in a service's `ValidationError` to the names in the request body, such as
    "reason" to "comment".
    """
    match error:
        case exceptions.ValidationError():  # REST framework's class, from a serializer.
            return invalid_response(HTTPStatus.UNPROCESSABLE_ENTITY, error.detail)
        case ValidationError():  # Django's class, from a service.
            for errors in getattr(error, "error_dict", {}).values():
                if errors[0].code in STATE_CONFLICTS:
                    return error_response(HTTPStatus.CONFLICT, errors[0].code, error_message(error))
            by_field = {field_names.get(name, name): messages for name, messages in get_errors(error).items()}
            return invalid_response(HTTPStatus.UNPROCESSABLE_ENTITY, by_field)
        case StaleChange():
            message = _("The record has a newer version. Nothing was changed. Read it again before you retry.")
            return error_response(HTTPStatus.CONFLICT, "stale_version", message)
        case SourceDenied():  # The user may not act on this source.
            return error_response(HTTPStatus.FORBIDDEN, "permission_denied", str(error))
        case PermissionDenied():
            message = _("The token's user needs the permission %(name)s.") % {"name": error}
            return error_response(HTTPStatus.FORBIDDEN, "permission_denied", message)
        case ObjectDoesNotExist():
            return error_response(HTTPStatus.NOT_FOUND, "not_found", _("There is no such record."))
        case UnreadableBody():
            return error_response(error.status, error.code, str(error))
        case RequestDataTooBig():
            return error_response(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "too_large", _("The request is too large."))
        case exceptions.APIException():
            response = error_response(error.status_code, error.default_code, str(error.detail))
            if error.status_code == HTTPStatus.UNAUTHORIZED:
                response["WWW-Authenticate"] = "Bearer"
            return response
    if not is_timeout(error):
        return None
    log.warning("api_request_timed_out")
    message = _("The database took too long to respond. Nothing was changed. Try again.")
    return retry_response(HTTPStatus.SERVICE_UNAVAILABLE, "timed_out", message, seconds=RETRY_AFTER_SECONDS)


def _flatten(errors: Any, path: tuple[str, ...] = ()) -> Iterator[dict[str, str | None]]:
    """Yield a `{"field", "message"}` dict for each message in `errors`. A nested field is named like "plan.canary"."""
    if isinstance(errors, Mapping):
        for name, nested in errors.items():
            is_field = name not in (NON_FIELD_ERRORS, api_settings.NON_FIELD_ERRORS_KEY)
            yield from _flatten(nested, (*path, str(name)) if is_field else path)
    elif isinstance(errors, list | tuple):
        for nested in errors:
            yield from _flatten(nested, path)
    else:
        yield _FIELD_ERROR.serialize(field=".".join(path) or None, message=str(errors))
