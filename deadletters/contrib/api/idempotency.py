"""Support the Idempotency-Key header, with which a client can safely repeat a request after losing the response.

The first successful response is stored under the user and the key. A repeated request gets the stored response, and
changes nothing.
"""

import json
import re
from collections.abc import Callable
from hashlib import sha256
from http import HTTPStatus

from django.db import transaction
from django.http import HttpResponse
from django.utils.translation import gettext as _
from rest_framework.request import Request

from deadletters.contrib.api.models import IdempotencyKey
from deadletters.contrib.api.responses import error_response

HEADER = "Idempotency-Key"
REPEAT_HEADER = "Idempotent-Replayed"
KEY_PATTERN = r"^[!-~]{1,255}$"  # 1 to 255 visible ASCII characters, such as a UUID.


@transaction.atomic(savepoint=False)
def respond_once(request: Request, respond: Callable[[], HttpResponse]) -> HttpResponse:
    """Return the result of `respond()`, or the stored response if the request repeats an earlier Idempotency-Key.

    An error response is not stored, so a failed request can be retried with the same key.

    Concurrent requests with the same key are safe. The first inserts the key, in the same transaction as its changes.
    The second request's insert then waits until that transaction ends.
    """
    key = request.headers.get(HEADER)
    if key is None:
        return respond()
    if not re.fullmatch(KEY_PATTERN, key):
        message = _("An Idempotency-Key has 1 to 255 visible ASCII characters.")
        return error_response(HTTPStatus.BAD_REQUEST, "invalid_idempotency_key", message)

    request_digest = sha256(json.dumps([request.method, request.path]).encode() + request.body).hexdigest()
    key_digest = sha256(json.dumps([str(request.user.pk), key]).encode()).hexdigest()
    stored, is_new = IdempotencyKey.objects.get_or_create(
        digest=key_digest,
        defaults={"request_digest": request_digest},
    )
    if stored.request_digest != request_digest:
        message = _("This Idempotency-Key was used for a different request.")
        return error_response(HTTPStatus.UNPROCESSABLE_ENTITY, "idempotency_key_reused", message)
    if not is_new:
        headers = {REPEAT_HEADER: "true"}
        return HttpResponse(stored.content, status=stored.status, content_type="application/json", headers=headers)

    response = respond()
    if response.status_code < HTTPStatus.BAD_REQUEST:
        stored.status = response.status_code
        stored.content = response.content.decode()
        stored.save(update_fields=["status", "content"])
    else:
        stored.delete()
    return response
