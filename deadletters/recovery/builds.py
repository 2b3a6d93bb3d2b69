"""Register deployed builds and replay dead letters on new ones.

A new build may have fixed an error, so each eligible group gets one *replay* run on it, with a canary. A restart or
a rollback is not a new build, and neither is a build without a name. The replay waits until all live workers of the
service report the build. Until then old workers can still dead-letter messages, and a deployment cannot be told from
builds that are named after their pods. `sql/replays.sql` defines which letters are eligible.
"""

import json
from collections import Counter
from collections.abc import Sequence
from datetime import timedelta
from uuid import UUID

import structlog
from django.core.exceptions import ValidationError
from django.db import connection, transaction
from django.db.models import F
from django.db.models.functions import Now

from deadletters.audit.log import Actor, record
from deadletters.core.exceptions import error_message
from deadletters.filters.selection import Replay
from deadletters.groups import refingerprint
from deadletters.models import FailureGroup, Generation, RecoveryRun, RunKind
from deadletters.recovery import missing_handlers, services
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import replays
from queues import heartbeat
from queues.conf import UNVERSIONED
from queues.store.controls import database_now
from queues.store.workers import Build

log = structlog.get_logger(__name__)

GROUPS_PER_TRANSACTION = 200
STAGGER_SECONDS = 5.0
"""Interval between the starts of a build's replay runs."""
MAX_STAGGER_SECONDS = 3600.0
MAX_NAME_LENGTH = 200


def check() -> int:
    """Register the builds of live workers, end the mutes that waited for them, and start the recoveries they allow.

    Safe to call concurrently. If a check is interrupted, the next one continues its work.

    Returns:
        The number of runs started.
    """
    live: dict[int, Build] = {}
    for build in heartbeat.get_live_builds():
        try:
            pk = register(service=build.service, build=build.name, types=build.types, perspectives=build.perspectives)
            live[pk] = build
        except ValidationError as error:
            log.error("build_not_registered", service=build.service, error=error_message(error))
    refingerprint.update_groups()  # Creates the groups of new letters.
    _unmute_groups()

    builds_per_service = Counter(build.service for build in live.values())
    named = Generation.objects.filter(pk__in=live).exclude(build=UNVERSIONED)
    started = sum(
        _replay_build(generation.pk)
        for generation in named.filter(replay_ended_at=None).order_by("first_seen_at", "pk")
        if builds_per_service[generation.service] == 1
    )
    # A group can be marked as fixed in a build that has already been replayed.
    for name in named.order_by("build").values_list("build", flat=True).distinct():
        with transaction.atomic():
            started += _start_replays(replays.fixed_groups_to_replay(name, GROUPS_PER_TRANSACTION), name)
    if missing_handlers.start_recovery():
        started += 1
    return started


def register(*, service: str, build: str | None, types: Sequence[str], perspectives: Sequence[str] = ()) -> int:
    """Create or refresh the `Generation` row of a build, and return its id.

    Raises:
        ValidationError: The service or build name is missing or too long.
    """
    if not build or not build.strip():
        raise ValidationError(f"Service {service!r} reports no build name. Set GENERATION.", code="required")
    if not service or max(len(service), len(build)) > MAX_NAME_LENGTH:
        raise ValidationError(f"Service and build names must have 1 to {MAX_NAME_LENGTH} characters.", code="length")
    row = {"service": service, "build": build, "types": list(types), "perspectives": list(perspectives)}
    with connection.cursor() as cursor:
        cursor.execute("SELECT id FROM deadletters_register_generations(%s)", [json.dumps([row])])
        return int(cursor.fetchone()[0])


@transaction.atomic
def _unmute_groups() -> None:
    """End the mutes of groups whose build has been deployed. Locked groups wait for the next check."""
    groups = FailureGroup.objects.select_for_update(skip_locked=True, no_key=True)
    due = groups.filter(muted_until_generation__in=Generation.objects.values("build"))
    for group_id, build in due.values_list("pk", "muted_until_generation"):
        FailureGroup.objects.filter(pk=group_id).update(muted_until_generation=None, row_version=F("row_version") + 1)
        record(
            actor=Actor(name=f"build {build}"),
            action="triage",
            group_id=group_id,
            before={"muted_until_generation": build},
            after={"muted_until_generation": None},
        )


def _replay_build(generation_id: int) -> int:
    """Start a build's replay runs, unless another process is doing so. Return the number started."""
    queryset = Generation.objects.filter(pk=generation_id, replay_ended_at=None)
    started = 0
    cursor: UUID | None = None
    while True:
        with transaction.atomic():
            generation = queryset.select_for_update(skip_locked=True).first()
            if generation is None:
                return started
            group_ids, cursor = replays.groups_to_replay(generation.build, cursor, GROUPS_PER_TRANSACTION)
            started += _start_replays(group_ids, generation.build)
            if group_ids:
                queryset.filter(replay_started_at=None).update(replay_started_at=Now())
            if cursor is None:
                queryset.update(replay_ended_at=Now())
                log.info("build_replayed", service=generation.service, build=generation.build)
                return started


def _start_replays(group_ids: Sequence[UUID], build: str) -> int:
    if not group_ids:
        return 0
    existing = RecoveryRun.objects.filter(kind=RunKind.REPLAY, generation=build).count()
    now = database_now()
    started = 0
    for group_id in group_ids:
        delay = min((existing + started) * STAGGER_SECONDS, MAX_STAGGER_SECONDS)
        run_id = services.start_automatic(
            kind=RunKind.REPLAY,
            scope=Replay(group_id=group_id, build=build),
            plan=Plan(),
            by=Actor(name=f"build {build}"),
            group_id=group_id,
            generation=build,
            starts_at=now + timedelta(seconds=delay),
        )
        if run_id is not None:
            started += 1
    return started
