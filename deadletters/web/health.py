"""Liveness and readiness probes. They require no login."""

from django.db import Error, connection
from django.db.migrations.executor import MigrationExecutor
from django.http import HttpRequest, JsonResponse
from django.views.decorators.http import require_safe


@require_safe
def healthz(_request: HttpRequest) -> JsonResponse:
    """Return 200 while the process can serve requests."""
    return JsonResponse({"status": "ok"})


@require_safe
def readyz(_request: HttpRequest) -> JsonResponse:
    """Return 200 if the database is reachable and migrated. Otherwise return 503 and name the problem in `missing`."""
    try:
        executor = MigrationExecutor(connection)
        missing = ["migrations"] if executor.migration_plan(executor.loader.graph.leaf_nodes()) else []
    except Error:
        missing = ["database"]
    status = {"status": "waiting", "missing": missing} if missing else {"status": "ok"}
    return JsonResponse(status, status=503 if missing else 200)
