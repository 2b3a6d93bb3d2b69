"""`manage.py queues rebuild PERSPECTIVE`: apply the stored events to a perspective again.

A whole rebuild empties the read model, and queues all of its events again as a catch-up. The command then applies those
events alongside any running workers, and shows a progress bar. If the command is interrupted, the workers finish the
catch-up. With `--stream`, each named stream is instead rebuilt in one transaction.

The project supplies the functions that empty its read model, as options of `@projects`. `reset` deletes all the data,
and `rewind` deletes the data of one stream. A projection can have either, both or neither.

The database work is in `queues.perspectives.rebuild` and `queues.perspectives.catch_up`.
"""

import time
import traceback
from argparse import ArgumentParser
from typing import Any
from uuid import UUID

from django.core.management.base import BaseCommand, CommandError
from django.db import OperationalError
from tqdm import tqdm

from queues import schema
from queues.core.calling import guard_replay
from queues.core.messages import stream_uuid
from queues.core.registry import registry
from queues.core.sources import PERSPECTIVES, Queue
from queues.drainer import drain
from queues.drainer.threads import close_threads
from queues.management.interrupts import explain_interrupt
from queues.masking.text import mask_text
from queues.models import DeadEvent, Perspective, Stage, StoredEvent
from queues.perspectives import catch_up, rebuild, subscribe
from queues.perspectives.rebuild import RebuildError
from queues.perspectives.subscriptions import find_perspective
from queues.store import claims
from queues.workers import heartbeat

PATIENCE_SECONDS = 60
"""How long the command waits without any progress, before it leaves the rest to the workers."""
POLL_SECONDS = 0.1


class Command(BaseCommand):
    help = (
        "Rebuild a perspective from the event store. The build that started a rebuild resumes it; another starts over."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("perspective", help="the name passed to @projects")
        scope = parser.add_mutually_exclusive_group()
        scope.add_argument("--stream", action="extend", nargs="+", help="rebuild only these streams (names or ids)")
        scope.add_argument("--restart", action="store_true", help="start over, even if this build could resume")
        scope.add_argument("--resume", action="store_true", help="resume, even if another build started the rebuild")

    def handle(self, *args: Any, **options: Any) -> None:
        if schema.is_newer():
            raise CommandError(schema.NEWER_ADVICE)
        name = options["perspective"]
        # Store this build's perspectives in the database, and load their primary keys into `perspective_keys`.
        subscribe()
        # A perspective keeps its key when it is renamed, so a former name finds the projection too.
        stored = find_perspective(name)
        projection = registry.projection(stored.key if stored else name)
        if projection is None or projection.perspective not in registry.perspective_keys:
            choices = ", ".join(registry.perspective_keys) or "none"
            raise CommandError(f"Unknown perspective {name!r}. Registered perspectives: {choices}.")
        self.projection = projection
        self.key = registry.perspective_keys[projection.perspective]
        self.options = options
        try:
            self._choose_and_rebuild()
        except (RebuildError, OperationalError) as error:
            raise CommandError(mask_text(str(error))) from error

    def _choose_and_rebuild(self) -> None:
        """Rebuild the streams named by `--stream`, or else start or resume a rebuild of the whole perspective."""
        projection = self.projection
        perspective = self._wait_until_running()
        # Raises RebuildError if this build's projection lacks an event type or option that another build has declared.
        rebuild.check_build(projection, perspective)
        can_be_emptied = projection.reset or projection.rewind
        if self.options["stream"]:
            self._rebuild_streams(perspective)
            return
        # A read model that cannot be emptied cannot start over, so just apply the events that its catch-up still has
        # queued (`catch_up_events`). That is not enough if `rebuild_reason` is set: the read model may then no longer
        # match the events that it has already applied.
        if perspective.catch_up_events.exists() and not can_be_emptied and not perspective.rebuild_reason:
            self.stdout.write("The perspective is catching up. Nothing is reset.")
        elif not self._should_resume(perspective):
            self._reset()
        with explain_interrupt("Running workers apply the remaining events. The Queues page shows their progress."):
            self._catch_up()

    def _reset(self) -> None:
        try:
            rebuild.reset(self.projection, self.key)
        except RebuildError:
            raise
        except Exception as error:  # `reset` and `rewind` can raise anything.
            raise CommandError(f"The read model was not emptied, and is unchanged: {_describe(error)}") from error

    def _should_resume(self, perspective: Perspective) -> bool:
        """Return True to continue an unfinished rebuild, or False to empty the read model and start over."""
        # `reset_build` is the build that emptied the read model. It is set only during a rebuild.
        is_unfinished = bool(perspective.reset_build) and perspective.catch_up_events.exists()
        if self.options["resume"] and not is_unfinished:
            raise CommandError("There is no unfinished rebuild to resume.")
        if not is_unfinished or self.options["restart"]:
            return False
        # `can_resume` is True if this build started the rebuild, and no reason for another rebuild has arisen since.
        if self.options["resume"] or rebuild.can_resume(perspective):
            self.stdout.write("Resuming an unfinished rebuild. Use --restart to start over.")
            return True
        self.stdout.write("Starting over, because the code may have changed since the unfinished rebuild began.")
        return False

    def _wait_until_running(self) -> Perspective:
        """Queue the events that the perspective lacks, and return the perspective once its stage is RUNNING.

        Drainers apply a perspective's events only in that stage.

        Raises:
            CommandError: There was no progress for `PATIENCE_SECONDS`. Or the perspective is new and waits for an
                operator, because it may be an existing perspective under a new name.
        """
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            # Take one step of the catch-up. The result is True if another step can follow at once.
            if catch_up.advance(self.key):
                # Queueing events creates `Arrival` rows, which announce new work to the drainers. A backlog of those
                # rows would slow the polls of every queue, so process them after each step.
                claims.admit_streams(Queue(PERSPECTIVES, self.key))
                deadline = time.monotonic() + PATIENCE_SECONDS
                continue
            perspective = Perspective.objects.get(key=self.key)
            if perspective.stage == Stage.RUNNING:
                return perspective
            if perspective.stage == Stage.POSSIBLE_RENAME:
                raise CommandError(
                    "This build lacks a stored perspective, which this one may have replaced. Add its name to"
                    " former_names, or retire it on the Queues page."
                )
            if time.monotonic() >= deadline:
                raise CommandError("The perspective is not running yet. The Queues page shows what it is waiting for.")
            time.sleep(POLL_SECONDS)

    def _catch_up(self) -> None:
        """Apply the queued events of the rebuild, alongside any workers, and show a progress bar.

        Raises:
            CommandError: A dead letter blocks the perspective, or no event was applied for `PATIENCE_SECONDS`.
        """
        perspective = self._wait_until_running()
        total = remaining = perspective.catch_up_events.count()
        # Has a row for each stream that is blocked because an event of the catch-up has become a dead letter. This is a
        # queryset, so each `exists()` queries again.
        blocks = perspective.catch_up_blocks
        deadline = time.monotonic() + PATIENCE_SECONDS
        try:
            with tqdm(total=total, desc=perspective.name, unit="event", mininterval=1) as progress:
                while remaining and time.monotonic() < deadline:
                    drain(PERSPECTIVES, seconds=5, only=perspective.queue)
                    previous = remaining
                    remaining = perspective.catch_up_events.count()
                    progress.update(previous - remaining)
                    if remaining < previous:
                        deadline = time.monotonic() + PATIENCE_SECONDS
                    elif blocks.exists():
                        break
                    else:
                        time.sleep(POLL_SECONDS)
        finally:
            heartbeat.report_exit()
            close_threads()
        catch_up.advance(self.key)  # Records the end of the catch-up, if it has finished.
        if blocks.exists():
            raise CommandError(
                "A dead letter blocks the perspective. Workers continue once it is recovered or given up."
                " If you change the code, then run this command again."
            )
        if remaining:
            raise CommandError(f"{remaining:,} event(s) are left to the workers. The Queues page shows their progress.")
        self.stdout.write(f"{perspective.name} has caught up.")
        # A rebuild skips the events that are marked by a `DeadEvent` row.
        if DeadEvent.objects.filter(perspective_name=self.key).exists():
            self.stderr.write("It lacks events that are dead-lettered or were given up. See the Queues page.")

    def _rebuild_streams(self, perspective: Perspective) -> None:
        """Rebuild each named stream, even after a failure. Raise CommandError at the end if any failed."""
        # One stream cannot be rebuilt if the streams share data (`is_sequential`), or if the projection can only delete
        # all of its data at once.
        if perspective.is_sequential or (self.projection.reset and not self.projection.rewind):
            raise CommandError(f"{self.projection.perspective} can only be rebuilt as a whole. Remove --stream.")
        rebuilt = applied = failed = 0
        for stream_id in sorted({_resolve_stream(stream) for stream in self.options["stream"]}):
            try:
                with guard_replay(self.projection, is_replay=True):  # This also covers the on_commit() callbacks.
                    result = rebuild.rebuild_stream(self.projection, self.key, stream_id)
            except Exception as error:  # A projection can raise anything.
                failed += 1
                self._warn(stream_id, f"failed: {_describe(error)}")
                continue
            rebuilt += 1
            applied += result.applied
            if result.dead_lettered:
                self._warn(
                    stream_id, f"is missing {result.dead_lettered:,} event(s) that are dead-lettered or given up."
                )
            if result.is_blocked:
                self._warn(stream_id, "is still blocked by a dead letter. Its later events remain queued.")
        self.stdout.write(f"Rebuilt {rebuilt:,} stream(s) from {applied:,} event(s).")
        if failed:
            raise CommandError(
                f"{failed:,} stream(s) failed, and are unchanged. In a whole rebuild, a failing event gets a letter."
            )

    def _warn(self, stream_id: UUID, message: str) -> None:
        self.stderr.write(f"Stream {stream_id} {message}")


def _describe(error: Exception) -> str:
    return mask_text("".join(traceback.format_exception_only(error)).strip())


def _resolve_stream(name: str) -> UUID:
    stream_id = stream_uuid(name)
    if stream_id is None or not StoredEvent.objects.filter(stream_id=stream_id).exists():
        raise CommandError(f"Stream {name!r} has no events.")
    return stream_id
