"""`manage.py queues rebuild PERSPECTIVE`: apply the stored events to a perspective again."""

import traceback
from argparse import ArgumentParser
from collections.abc import Iterable
from typing import Any
from uuid import UUID

from django.core.management.base import BaseCommand, CommandError
from tqdm import tqdm

from queues import rebuild
from queues.core.messages import stream_uuid
from queues.core.registry import Projection, registry
from queues.masking.text import mask_text
from queues.models import PendingRebuild, StoredEvent


class Command(BaseCommand):
    help = "Rebuild a perspective from the event store, or backfill a new one. Run it again to resume."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("perspective", help="the name passed to @projects")
        scope = parser.add_mutually_exclusive_group()
        scope.add_argument("--stream", action="extend", nargs="+", help="rebuild only these streams (names or ids)")
        scope.add_argument("--restart", action="store_true", help="start over instead of resuming a previous rebuild")

    def handle(self, *args: Any, **options: Any) -> None:
        name = options["perspective"]
        projection = registry.projection(name)
        if projection is None:
            choices = ", ".join(registered.perspective for registered in registry.projections()) or "none"
            raise CommandError(f"Unknown perspective {name!r}. Registered perspectives: {choices}.")
        try:
            rebuild.subscribe_and_wait()
        except rebuild.RebuildError as error:
            raise CommandError(str(error)) from error

        if options["stream"]:
            stream_ids = {_resolve_stream(stream) for stream in options["stream"]}
            self._rebuild(projection, sorted(stream_ids), total=len(stream_ids))
            return
        pending = PendingRebuild.objects.filter(perspective_name=name)
        if pending.exists() and not options["restart"]:
            self.stdout.write("Resuming an unfinished rebuild. Use --restart to rebuild every stream.")
        else:
            rebuild.mark_all_pending(projection)
        self._rebuild(projection, rebuild.iter_pending(name), total=pending.count())

    def _rebuild(self, projection: Projection, stream_ids: Iterable[UUID], total: int) -> None:
        """Rebuild each stream, reporting failures without stopping. Raise CommandError at the end if any failed."""
        rebuilt = applied = failed = 0
        for stream_id in tqdm(stream_ids, total=total, desc=projection.perspective, unit="stream", mininterval=1):
            try:
                result = rebuild.rebuild_stream(projection, stream_id)
            except Exception as error:  # A projection can raise anything.
                failed += 1
                self._warn(stream_id, "failed: " + mask_text("".join(traceback.format_exception_only(error))))
                continue
            rebuilt += 1
            applied += result.applied
            if result.dead_lettered:
                self._warn(stream_id, f"is missing {result.dead_lettered:,} dead-lettered event(s). Recover them.")
            if result.is_blocked:
                self._warn(stream_id, "is still blocked by a dead letter. Its later events remain queued.")
        self.stdout.write(f"Rebuilt {rebuilt:,} stream(s) from {applied:,} event(s).")
        if failed:
            raise CommandError(f"{failed:,} stream(s) failed. Run the command again to retry them.")

    def _warn(self, stream_id: UUID, message: str) -> None:
        with tqdm.external_write_mode():
            self.stderr.write(f"Stream {stream_id} {message}")


def _resolve_stream(name: str) -> UUID:
    stream_id = stream_uuid(name)
    if stream_id is None or not StoredEvent.objects.filter(stream_id=stream_id).exists():
        raise CommandError(f"Stream {name!r} has no events.")
    return stream_id
