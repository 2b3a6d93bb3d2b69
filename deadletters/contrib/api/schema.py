"""Build and serve the API's OpenAPI schema with drf-spectacular.

The views have no `serializer_class` for drf-spectacular to inspect. Instead, `OperationSchema` reads the `Operation`
that decorates each view method. Responses are mostly declared as shapes (`exports.shapes`), which this module converts
to serializers.

drf-spectacular's own `SpectacularAPIView` is not used. It would apply the host project's schema title and hooks. It
can override those settings, but it does so globally, which would affect the requests in other threads.
"""

from collections.abc import Sequence
from functools import cache
from http import HTTPStatus
from typing import Any

from django.http import HttpResponse, JsonResponse
from django.urls import URLPattern
from drf_spectacular.generators import EndpointEnumerator, SchemaGenerator
from drf_spectacular.openapi import AutoSchema
from drf_spectacular.settings import spectacular_settings
from drf_spectacular.utils import OpenApiParameter, OpenApiResponse
from rest_framework import serializers
from rest_framework.request import Request

from deadletters.base.filters import SIZES
from deadletters.base.permissions import IMPLIED_BY
from deadletters.contrib.api import idempotency
from deadletters.contrib.api.base import Endpoint, Operation
from deadletters.contrib.api.responses import ERROR
from deadletters.contrib.api.workers import WorkerOperation
from deadletters.exports import shapes

READ_ERRORS = (400, 401, 403, 404, 503)
WRITE_ERRORS = (*READ_ERRORS, 409, 411, 413, 415, 422)
WORKER_ERRORS = (400, 401, 411, 413, 415, 422, 429, 503)

# The serializer field for each shape field. The first match wins, so a subclass must come before its base class.
_FIELD_CLASSES = {
    shapes.Boolean: serializers.BooleanField,
    shapes.Integer: serializers.IntegerField,
    shapes.Text: serializers.CharField,
    shapes.Id: serializers.UUIDField,
    shapes.Time: serializers.DateTimeField,
    shapes.Choice: serializers.ChoiceField,
    shapes.Dict: serializers.DictField,
    shapes.List: serializers.ListField,
    shapes.Field: serializers.JSONField,
}


class OperationSchema(AutoSchema):
    """Describes one view method to drf-spectacular, from its `Operation`."""

    def __init__(self, view: Endpoint, operation: Operation) -> None:
        super().__init__()
        self.view = view
        self.operation = operation
        self.is_for_workers = isinstance(operation, WorkerOperation)

    def get_operation_id(self) -> str:
        return self.operation.id

    def get_description(self) -> str:
        if self.is_for_workers:
            return f"{super().get_description()}\n\nNeeds the token of a source."
        names = [" or ".join([name, *IMPLIED_BY.get(name, ())]) for name in self.operation.get_permissions()]
        return f"{super().get_description()}\n\nPermissions: {', '.join(names)}."

    def get_auth(self) -> list[dict[str, list[str]]]:
        return [{"source_token" if self.is_for_workers else "token": []}]

    def get_override_parameters(self) -> list[Any]:
        """Return the header and query parameters to document for the operation.

        A user's request with a body accepts the Idempotency-Key header. A list accepts filters and pagination.
        """
        if self.operation.body and not self.is_for_workers:
            return [OpenApiParameter(idempotency.HEADER, location="header", pattern=idempotency.KEY_PATTERN)]
        if not self.operation.filters:
            return []
        return [
            *(
                OpenApiParameter(
                    name, description=str(field.help_text or field.label), enum=list(getattr(field, "choices", ()))
                )
                for name, field in self.operation.filters.get_form_fields().items()
            ),
            OpenApiParameter("size", int, description="Rows per page", enum=SIZES),
            OpenApiParameter("after", description="The `next` value of the previous page"),
        ]

    def get_request_serializer(self) -> Any:
        return self.operation.body

    def get_response_serializers(self) -> dict[int, OpenApiResponse]:
        shape: Any = self.operation.response
        if isinstance(shape, shapes.Shape):
            shape = _describe_shape(shape)
        error_statuses: Sequence[int]
        if self.is_for_workers:
            error_statuses = WORKER_ERRORS
        elif self.operation.body:
            error_statuses = WRITE_ERRORS
        else:
            error_statuses = READ_ERRORS
        errors = dict.fromkeys(error_statuses, _describe_shape(ERROR))
        return {
            int(status): OpenApiResponse(serializer, description=HTTPStatus(status).phrase)
            for status, serializer in {self.operation.status: shape, **errors}.items()
        }


@cache  # drf-spectacular expects each component name to belong to one class, so build each class only once.
def _describe_shape(shape: shapes.Shape) -> type:
    """Return a serializer class that has the name and the fields of `shape`."""
    fields = {name: _describe_field(field) for name, field in shape.fields.items()}
    return type(shape.name, (serializers.Serializer,), fields)


def _describe_field(field: shapes.Field) -> Any:
    """Return the serializer field that corresponds to a field of a shape."""
    options: dict[str, Any] = {"allow_null": field.null, "help_text": field.help_text}
    match field:
        case shapes.Nested():
            return _describe_shape(field.shape)(**options)
        case shapes.List():
            options["child"] = _describe_field(field.child)
        case shapes.Choice():
            options["choices"] = list(field.names.values())
    field_class = next(api_class for shape_class, api_class in _FIELD_CLASSES.items() if isinstance(field, shape_class))
    return field_class(**options)


class Enumerator(EndpointEnumerator):
    """Lists the URL and HTTP method of each operation, without the host project's preprocessing hooks."""

    def get_api_endpoints(self, *_args: Any) -> list[tuple[str, str, str, Any]]:
        return [
            (self.get_path_from_regex(str(url.pattern)), str(url.pattern), method, url.callback)
            for url in self.patterns
            for method in self.get_allowed_methods(url.callback)
        ]


class Generator(SchemaGenerator):
    """A schema generator that describes each view with `OperationSchema`."""

    endpoint_inspector_cls = Enumerator

    def create_view(self, callback: Any, method: str, request: Any = None) -> Any:
        view = super().create_view(callback, method, request)
        view.schema = OperationSchema(view, view.get_operation(method))
        return view


class Schema(Endpoint):
    """Serves the OpenAPI schema of the URL patterns in `patterns` to any user who has a token."""

    patterns: Sequence[URLPattern] = ()

    def get(self, request: Request) -> HttpResponse:
        generator = Generator(patterns=self.patterns)
        paths = generator.parse(None, public=True)
        security_schemes = {name: {"type": "http", "scheme": "bearer"} for name in ("token", "source_token")}
        return JsonResponse(
            {
                "openapi": spectacular_settings.OAS_VERSION,
                "info": {"title": "Deadletters", "version": "1"},
                "servers": [{"url": request.path.removesuffix("/schema/") or "/"}],
                "paths": paths,
                "components": generator.registry.build({"securitySchemes": security_schemes}),
            }
        )
