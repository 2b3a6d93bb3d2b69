"""Find a request's client, and check that its body arrived whole and can be parsed."""

import re
from collections.abc import Collection, Mapping
from http import HTTPStatus
from ipaddress import ip_address
from typing import Any
from urllib.parse import parse_qsl

from django.core.exceptions import RequestDataTooBig
from django.http import HttpRequest, RawPostDataException
from django.utils.translation import gettext as _

from deadletters.base.exceptions import UnreadableBody
from deadletters.conf import conf

URLENCODED = "application/x-www-form-urlencoded"
MULTIPART = "multipart/form-data"
FORM_TYPES = (URLENCODED, MULTIPART)
WAS_QUEUED = "deadletters.was_queued"
"""A key in `request.META`: the stand-alone web server has read the body, and limits the threads of its sender."""
WAS_REFUSED = "deadletters.was_refused"
"""A key in `request.META`: the stand-alone web server could not serve earlier requests with the same credentials."""
SENDER = "deadletters.sender"
"""A key in `request.META` for the stand-alone web server: "user ID", "source NAME", "metrics", or "" for nobody."""

_ADDRESS_WITH_PORT = re.compile(r"\[(?P<ipv6>.+)\](?::[0-9]+)?|(?P<ipv4>[0-9.]+):[0-9]+")


def get_client_address(request: HttpRequest) -> str | None:
    """Return the client's IP address, or None if it is unknown, as on a Unix socket.

    Each of the PROXY_COUNT trusted proxies appends its peer to X-Forwarded-For, so the client controls only the entries
    before theirs. If the expected entry is missing or malformed, the result is the address of the connection's peer.
    """
    return read_client_address(request.META)


def read_client_address(environ: Mapping[str, Any]) -> str | None:
    """Like `get_client_address`, for a request that has not reached Django yet."""
    count = conf().proxy_count
    forwarded = environ.get("HTTP_X_FORWARDED_FOR", "").split(",")
    address = _parse_address(forwarded[-count]) if 0 < count <= len(forwarded) else None
    return address or _parse_address(environ.get("REMOTE_ADDR") or "")


def _parse_address(text: str) -> str | None:
    text = text.strip()
    if match := _ADDRESS_WITH_PORT.fullmatch(text):
        text = match["ipv6"] or match["ipv4"]
    try:
        address = ip_address(text.partition("%")[0])  # An IPv6 zone can be any text, and PostgreSQL rejects it.
    except ValueError:
        return None
    return str(getattr(address, "ipv4_mapped", None) or address)


def check_body(request: HttpRequest, content_types: Collection[str], *, max_bytes: int | None = None) -> bytes:
    """Read and return the body of a request. An empty body is accepted with any content type.

    Django treats a body that it cannot read as empty, so a view would act on its defaults.

    `max_bytes` replaces DATA_UPLOAD_MAX_MEMORY_SIZE. With it, `request.body` cannot be used afterwards.

    Raises:
        UnreadableBody: The body has no length (411); has another type, is compressed or is a multipart form that a
            middleware has consumed (415); or is incomplete or a malformed form (400).
        RequestDataTooBig: The body exceeds the limit.
    """
    try:
        length = int(request.META.get("CONTENT_LENGTH") or 0)
        body = _read_body(request, length, max_bytes)
        was_ignored_by_django = not body and _has_unread_body(request)
    except RawPostDataException as error:
        if request.content_type != MULTIPART:
            raise _malformed_body() from error
        # A middleware has parsed the form. Django has discarded the bytes, and does not say whether they were complete.
        raise _unsupported_type([name for name in content_types if name != MULTIPART]) from error
    except (ValueError, OSError) as error:  # Django's UnreadablePostError is an OSError.
        raise _malformed_body() from error

    # Even under ASGI, Django parses a multipart form only if it has a length.
    if was_ignored_by_django or (body and not length and request.content_type == MULTIPART):
        message = _("Send the body with a Content-Length header, and not in chunks.")
        raise UnreadableBody(HTTPStatus.LENGTH_REQUIRED, "length_required", message)
    if not 0 <= length <= len(body):
        raise _malformed_body()
    if not body:
        return body
    if request.content_type not in content_types or request.headers.get("Content-Encoding", "identity") != "identity":
        raise _unsupported_type(content_types)

    _check_form(request, body)
    return body


def _read_body(request: HttpRequest, length: int, max_bytes: int | None) -> bytes:
    """Return the body, whose announced size is `length`. Raises RequestDataTooBig."""
    if max_bytes is None:
        return request.body
    if length > max_bytes:
        raise RequestDataTooBig
    body: bytes = request.read(max_bytes + 1)
    if len(body) > max_bytes:
        raise RequestDataTooBig
    return body


def _check_form(request: HttpRequest, body: bytes) -> None:
    """Refuse a malformed form. Django's form parsers skip what they do not understand."""
    if request.content_type == MULTIPART:
        boundary = (request.content_params or {}).get("boundary", "")
        if not body.rstrip().endswith(f"--{boundary}--".encode(errors="replace")):
            raise _malformed_body()
    elif request.content_type == URLENCODED:
        try:
            parse_qsl(body.decode(), strict_parsing=True, errors="strict")
        except ValueError as error:
            raise _malformed_body() from error


def _malformed_body() -> UnreadableBody:
    return UnreadableBody(HTTPStatus.BAD_REQUEST, "parse_error", _("The body is incomplete or malformed."))


def _unsupported_type(content_types: Collection[str]) -> UnreadableBody:
    message = _("Send the body uncompressed, as %(types)s.") % {"types": ", ".join(content_types)}
    return UnreadableBody(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", message)


def _has_unread_body(request: HttpRequest) -> bool:
    """Under WSGI, Django reads only as many bytes as Content-Length announces. Under ASGI, it reads them all."""
    stream = request.META.get("wsgi.input")
    if stream is None:
        return False
    if "Transfer-Encoding" in request.headers:
        return True
    # HTTP/2 announces a body with neither header. In HTTP/1, reading could wait for the client's next request.
    is_http2_or_later = not request.META.get("SERVER_PROTOCOL", "HTTP/1").startswith("HTTP/1")
    return bool((is_http2_or_later or request.META.get("wsgi.input_terminated")) and stream.read(1))
