"""The request handling that the API's views share.

A view subclasses `Endpoint`, which authenticates the request and turns exceptions into JSON errors. Each of its HTTP
methods is decorated with `Operation`, which checks the permissions and parses the input. `schema` reads the same
`Operation` objects to build the OpenAPI schema.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC
from functools import wraps
from http import HTTPStatus
from typing import Any

from django.core.exceptions import PermissionDenied, ValidationError
from django.http import HttpRequest, HttpResponse
from django.utils import timezone
from django.utils.cache import add_never_cache_headers
from django.utils.translation import gettext as _
from rest_framework import exceptions
from rest_framework.negotiation import BaseContentNegotiation
from rest_framework.parsers import JSONParser
from rest_framework.renderers import JSONRenderer
from rest_framework.request import Request
from rest_framework.serializers import Serializer
from rest_framework.views import APIView

from deadletters.audit.log import attribute_to, record_denied
from deadletters.base.filters import ListFilter
from deadletters.base.permissions import VIEW
from deadletters.base.requests import check_body
from deadletters.base.source_permissions import has_permission
from deadletters.base.timeouts import statement_timeout
from deadletters.conf import conf
from deadletters.contrib.api import idempotency
from deadletters.contrib.api.responses import (
    get_errors,
    invalid_response,
    json_response,
    respond_to_exception,
    upgrade_response,
)
from deadletters.contrib.api.tokens import BearerAuthentication
from deadletters.exports.shapes import Shape
from queues import upgrading
from queues.conf import conf as queues_conf
from queues.core.exceptions import PayloadUnreadable
from queues.core.payloads import parse_members


@dataclass(frozen=True, kw_only=True)
class Operation:
    """A decorator that declares the permissions, input and response of a view's method, such as `get` or `post`.

    The decorator checks the permissions and validates the input. It then runs the method in one transaction, with the
    same statement timeout as the dashboard's pages. The method returns the data of a successful response, or an
    `HttpResponse`.

    Attributes:
        id: The operation's name in the OpenAPI schema.
        response: Describes the response in the schema. The method must serialize its result itself.
        permissions: The user needs all of these permissions.
        needs_view: The user needs the view permission as well. Set it to False only if the response reveals no more
            than a letter's ID and the request's outcome.
        filters: The class that parses the query string into the method's `filters` argument. If it is None, any query
            parameter is an error.
        body: The serializer that validates the request's body into the method's `data` argument.
        is_body_raw: The method reads the body itself, and `body` only describes it in the schema.
        status: The HTTP status of a successful response.
    """

    id: str
    response: Shape | type[Serializer]
    permissions: Sequence[str] = ()
    needs_view: bool = True
    filters: type[ListFilter] | None = None
    body: type[Serializer] | None = None
    is_body_raw: bool = False
    status: HTTPStatus = HTTPStatus.OK

    def get_permissions(self) -> list[str]:
        """Return all the permissions that the operation needs."""
        permissions = [VIEW, *self.permissions] if self.needs_view else self.permissions
        return list(dict.fromkeys(permissions))

    def __call__(self, method: Callable[..., Any]) -> Callable[..., HttpResponse]:
        @wraps(method)
        def wrapper(view: Endpoint, request: Request, **kwargs: Any) -> HttpResponse:
            return self._handle(method, view, request, kwargs)

        wrapper.operation = self  # type: ignore[attr-defined]
        return wrapper

    def _handle(
        self, method: Callable[..., Any], view: Endpoint, request: Request, kwargs: dict[str, Any]
    ) -> HttpResponse:
        """Check the permissions, the query string and the body of a request, and then call the view's method."""
        self._check_permissions(request)
        if self.filters:
            try:
                kwargs["filters"] = self.filters.parse(request.query_params)
            except ValidationError as error:
                return invalid_response(HTTPStatus.BAD_REQUEST, get_errors(error))
        elif request.query_params:
            return invalid_response(HTTPStatus.BAD_REQUEST, [_("This URL takes no query parameters.")])
        if self.body:
            check_body(view.http_request, ["application/json"])

        def respond() -> HttpResponse:
            if self.body and not self.is_body_raw:
                serializer = self.body(data=_parse_object(request.body))
                serializer.is_valid(raise_exception=True)
                kwargs["data"] = serializer.validated_data
            result = method(view, request, **kwargs)
            return result if isinstance(result, HttpResponse) else json_response(result, self.status)

        # `statement_timeout` opens the transaction. Only an operation with a body supports Idempotency-Key.
        with statement_timeout(conf().page_timeout_seconds):
            return idempotency.respond_once(request, respond) if self.body else respond()

    def _check_permissions(self, request: Request) -> None:
        for permission in self.get_permissions():
            if not has_permission(request.user, permission):
                raise PermissionDenied(permission)


class AlwaysJSON(BaseContentNegotiation):
    """Content negotiation that always responds with JSON, whatever the Accept header or `format` parameter says."""

    def select_renderer(self, _request: Request, renderers: Sequence[Any], _suffix: Any = None) -> tuple[Any, str]:
        return renderers[0], renderers[0].media_type


class Endpoint(APIView):
    """The base class of the API's views. It requires a bearer token, and returns errors as JSON.

    It sets its own authentication, parser, renderer and other policy classes, so that a host project's REST_FRAMEWORK
    setting does not affect the API.
    """

    authentication_classes = (BearerAuthentication,)
    permission_classes = ()  # See `check_permissions` and `Operation`.
    throttle_classes = ()
    parser_classes = (JSONParser,)
    renderer_classes = (JSONRenderer,)
    content_negotiation_class = AlwaysJSON
    versioning_class = None
    http_method_names = ("get", "head", "post", "patch")
    schema: Any = None  # Keeps the view out of a host project's own schema.

    def get_operation(self, method: str) -> Operation | None:
        """Return the `Operation` that decorates the handler of an HTTP method such as "GET", or None."""
        view_method = getattr(self, method.lower(), None)
        return getattr(view_method, "operation", None)

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        self.http_request = request  # REST framework replaces `self.request` with its own class.
        # `attribute_to` adds the request's IP address and token to the audit entries.
        with timezone.override(UTC), attribute_to(request):
            response: HttpResponse = super().dispatch(request, *args, **kwargs)
        add_never_cache_headers(response)
        return response

    def perform_authentication(self, request: Request) -> None:
        upgrading.check_schema()  # This comes first, because knox deletes expired tokens.
        super().perform_authentication(request)

    def check_permissions(self, request: Request) -> None:
        if request.successful_authenticator is None:
            raise exceptions.NotAuthenticated

    def handle_exception(self, exc: Exception) -> HttpResponse:
        if upgrading.is_caused_by_upgrade(exc):
            return upgrade_response(self.http_request)
        if isinstance(exc, PermissionDenied):
            record_denied(self.request)
        operation = self.get_operation(self.request.method)
        field_names = _get_field_names(operation.body()) if operation and operation.body else {}
        response = respond_to_exception(exc, field_names)
        if response is None:
            raise exc
        return response


def _get_field_names(serializer: Serializer) -> Mapping[str, str]:
    """Return a mapping from a service's argument names to the field names in the request body.

    A service names its own arguments in validation errors, but the client knows only the fields. For example, "reason"
    maps to "comment", and "canary" maps to the nested field "plan.canary".
    """
    names = {}
    for name, field in serializer.fields.items():
        names[field.source] = name
        if isinstance(field, Serializer):
            names |= {source: f"{name}.{nested}" for source, nested in _get_field_names(field).items()}
    return names


def _parse_object(body: bytes) -> Mapping[str, Any]:
    """Parse a JSON object. Unlike `JSONParser`, this limits the nesting and rejects duplicate keys."""
    try:
        members = parse_members(body or b"{}", limits=queues_conf().payload_limits())
    except PayloadUnreadable as error:
        raise exceptions.ParseError(_("The body must be a JSON object: %(error)s") % {"error": error}) from error
    return {name: value for name, (value, _text) in members.items()}
