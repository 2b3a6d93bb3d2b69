"""The endpoint that Prometheus scrapes."""

from http import HTTPStatus

from django.contrib.auth.decorators import login_not_required
from django.db import DatabaseError
from django.http import HttpRequest, HttpResponse
from django.utils.crypto import constant_time_compare
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe
from prometheus_client import CONTENT_TYPE_LATEST, generate_latest

from deadletters.base import permissions
from deadletters.base.requests import SENDER
from deadletters.base.timeouts import statement_timeout
from deadletters.conf import conf
from deadletters.monitoring.metrics import DatabaseCollector
from queues import upgrading


@login_not_required
@never_cache
@require_safe
def metrics(request: HttpRequest) -> HttpResponse:
    """Return the metrics to a client with the bearer token METRICS_TOKEN, or to a user with the view permission."""
    token = conf().metrics_token
    has_token = token and constant_time_compare(request.headers.get("Authorization", ""), f"Bearer {token}")
    if has_token:
        # The stand-alone web server queues requests by sender, so that no client can take all its threads.
        # This key tells the server who sent the request.
        request.META[SENDER] = "metrics"
    try:
        with statement_timeout(conf().page_timeout_seconds, check_schema=True):
            if not (has_token or request.user.has_perm(permissions.VIEW)):
                return HttpResponse(status=HTTPStatus.UNAUTHORIZED, headers={"WWW-Authenticate": "Bearer"})
            return HttpResponse(generate_latest(DatabaseCollector()), content_type=CONTENT_TYPE_LATEST)
    except DatabaseError as error:
        if not upgrading.is_caused_by_upgrade(error):
            raise
        return upgrading.respond_with_text(request)
