"""Liveness and readiness probes. They require no login."""

from collections.abc import Callable

from django.contrib.auth.decorators import login_not_required
from django.db import Error, connection, transaction
from django.db.migrations.executor import MigrationExecutor
from django.http import HttpRequest, HttpResponseBase, JsonResponse
from django.urls import reverse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from queues import schema
from queues.setup.migrating import describe_drift


@login_not_required
@transaction.non_atomic_requests
@never_cache
@require_safe
def healthz(_request: HttpRequest) -> JsonResponse:
    """Return 200 while the process can serve requests."""
    return JsonResponse({"status": "ok"})


@login_not_required
@transaction.non_atomic_requests
@never_cache
@require_safe
def readyz(_request: HttpRequest) -> JsonResponse:
    """Return 200 if the database is reachable and its schema matches the code, or is newer. Otherwise return 503.

    In a 503 response, the JSON key `missing` names the problem: "database", "migrations" or "definitions" (SQL
    functions, views and triggers).
    """
    try:
        executor = MigrationExecutor(connection)
        if executor.loader.applied_migrations and schema.is_newer():
            # Otherwise a load balancer would drop every web server of the previous release as soon as `migrate` starts.
            return JsonResponse({"status": "outdated"})
        if executor.migration_plan(executor.loader.graph.leaf_nodes()):
            missing = ["migrations"]
        else:
            missing = ["definitions"] if describe_drift() else []
    except Error:
        missing = ["database"]
    if missing:
        return JsonResponse({"status": "waiting", "missing": missing}, status=503)
    return JsonResponse({"status": "ok"})


class HealthCheckMiddleware:
    """Answer the probes before Django validates the Host header or redirects to HTTPS.

    Load balancers and Kubernetes call a server by its IP address over plain HTTP. This must be the first middleware.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        for name, view in (("healthz", healthz), ("readyz", readyz)):
            if request.path.endswith(name) and request.path == reverse(f"deadletters:{name}"):
                return view(request)
        return self.get_response(request)
