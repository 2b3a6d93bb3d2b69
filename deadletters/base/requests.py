"""Helpers for HTTP requests: find the client's IP address, and check that the body is complete and can be parsed.

The stand-alone product has its own web server (`deadletters.standalone.gateway`), which limits the threads and memory
that each sender may use. That server and the views exchange information through three keys of `request.META`:
`WAS_QUEUED`, `WAS_REFUSED` and `SENDER`.
"""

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
"""Set by the server after it has read the body and queued the request. The view can skip its own concurrency limits."""
WAS_REFUSED = "deadletters.was_refused"
"""Set by the server if it may have refused earlier requests from this sender, for example under overload."""
SENDER = "deadletters.sender"
"""Set by Django code to tell the server who sent the request: "user ID", "source NAME", "metrics", or "" if unknown."""

# Matches "192.0.2.1:8000", "[2001:db8::1]:8000" and "[2001:db8::1]".
_ADDRESS_WITH_PORT = re.compile(r"\[(?P<ipv6>.+)\](?::[0-9]+)?|(?P<ipv4>[0-9.]+):[0-9]+")


def get_client_address(request: HttpRequest) -> str | None:
    """Return the client's IP address, or None if it is unknown, as on a Unix socket.

    The setting PROXY_COUNT is the number of trusted proxies. Each proxy appends one address to X-Forwarded-For. With
    two proxies, for example, the client's address is the second entry from the end. Earlier entries can be forged.

    REMOTE_ADDR is used instead if there are no proxies, or if the expected entry is missing or malformed.
    """
    return read_client_address(request.META)


def read_client_address(environ: Mapping[str, Any]) -> str | None:
    """Return the client's IP address from a WSGI environment, or None. See `get_client_address()` for the rules."""
    count = conf().proxy_count
    forwarded = environ.get("HTTP_X_FORWARDED_FOR", "").split(",")
    address = _parse_address(forwarded[-count]) if 0 < count <= len(forwarded) else None
    return address or _parse_address(environ.get("REMOTE_ADDR") or "")


def _parse_address(text: str) -> str | None:
    """Return the IP address in `text` without any port or IPv6 zone, or None if it is invalid.

    An IPv4-mapped address such as "::ffff:192.0.2.1" becomes "192.0.2.1".
    """
    text = text.strip()
    if match := _ADDRESS_WITH_PORT.fullmatch(text):
        text = match["ipv6"] or match["ipv4"]
    try:
        address = ip_address(text.partition("%")[0])  # An IPv6 zone can be any text, and PostgreSQL rejects it.
    except ValueError:
        return None
    return str(getattr(address, "ipv4_mapped", None) or address)


def check_body(request: HttpRequest, content_types: Collection[str], *, max_bytes: int | None = None) -> bytes:
    """Read and return the body of a request, after checking that it is complete and has an accepted type.

    Django treats a body that it cannot read as empty, so without this check a view would act on its default values.

    Args:
        request: The request to check.
        content_types: The accepted content types. An empty body is accepted with any type.
        max_bytes: A size limit to use instead of DATA_UPLOAD_MAX_MEMORY_SIZE. If it is given, `request.body` cannot be
            used afterwards.

    Raises:
        UnreadableBody: The exception's `status` gives the reason:

            - 400: The body is incomplete, or is a malformed form.
            - 411: Content-Length is missing.
            - 415: The body has another type, is compressed, or is a multipart form that a middleware has consumed.
        RequestDataTooBig: The body exceeds the limit.
    """
    try:
        length = int(request.META.get("CONTENT_LENGTH") or 0)
        body = _read_body(request, length, max_bytes)
        was_ignored_by_django = not body and _has_unread_body(request)
    except RawPostDataException as error:  # Other code has already read the request's stream.
        if request.content_type != MULTIPART:
            raise _malformed_body() from error
        # A middleware has parsed the form. Django has discarded the bytes, and does not say whether they were complete.
        raise _unsupported_type([name for name in content_types if name != MULTIPART]) from error
    except (ValueError, OSError) as error:  # Django's UnreadablePostError is an OSError.
        raise _malformed_body() from error

    # Even under ASGI, Django parses a multipart form only if it has a length.
    is_multipart_without_length = body and not length and request.content_type == MULTIPART
    if was_ignored_by_django or is_multipart_without_length:
        message = _("Send the body with a Content-Length header, and not in chunks.")
        raise UnreadableBody(HTTPStatus.LENGTH_REQUIRED, "length_required", message)
    if not 0 <= length <= len(body):  # Content-Length is negative, or fewer bytes arrived than it announced.
        raise _malformed_body()
    if not body:
        return body
    if request.content_type not in content_types or request.headers.get("Content-Encoding", "identity") != "identity":
        raise _unsupported_type(content_types)

    _check_form(request, body)
    return body


def _read_body(request: HttpRequest, length: int, max_bytes: int | None) -> bytes:
    """Return the request's body, or raise RequestDataTooBig. `length` is the value of the Content-Length header."""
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
        # A complete multipart body ends with its closing boundary.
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
    """Return True if a request has a body, although `request.body` is empty.

    Under WSGI, Django reads only as many bytes as Content-Length announces. It therefore ignores a body that is sent
    without that header.
    """
    stream = request.META.get("wsgi.input")
    if stream is None:  # Not a WSGI request.
        return False
    if "Transfer-Encoding" in request.headers:
        return True
    # An HTTP/2 body needs neither Content-Length nor Transfer-Encoding, so try to read a byte. In HTTP/1, that read
    # could block until the client's next request. There, try it only if the server promises to end the stream after the
    # body (`wsgi.input_terminated`).
    is_http2_or_later = not request.META.get("SERVER_PROTOCOL", "HTTP/1").startswith("HTTP/1")
    return bool((is_http2_or_later or request.META.get("wsgi.input_terminated")) and stream.read(1))
