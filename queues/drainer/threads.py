"""The threads of a draining process. They outlive a drain, so that connections and async clients can be reused."""

import asyncio
import math
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress

from asgiref.sync import sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, connection, connections
from kombu.utils import compat

from queues.core.handlers import MAX_CONCURRENCY
from queues.db import use_unpooled_connection
from queues.drainer import database, extra_connections, quick, stalls
from queues.drainer.fairness import RecentUsage
from queues.drainer.session import build_reset_sql
from queues.workers.connections import IDLE_SECONDS


class Threads:
    """The threads of one process: one for the drain loop, one for an asyncio event loop, and a pool of workers.

    Attributes:
        reset_sql: The SQL that restores a database session after a handler. `connect` sets it.
        subscribed_sources: The sources whose subscriptions a drain has stored since `connect` last connected.
        usage: The time that each lane has recently used, which decides the order of the lanes.
        recent: The state that lets a drain be quick.
    """

    def __init__(self) -> None:
        # Under gevent or eventlet, the event loop would run on the only real thread. Django would then refuse every
        # query of this process, as a synchronous call in an async context.
        if (environment := compat.detect_environment()) != "default":
            raise ImproperlyConfigured(f"Handlers cannot run under {environment}. Use Celery's prefork pool.")
        # Celery closes the connections of its own thread after every task, so the drain loop runs on another one.
        # Having only one such thread also makes the drains of a process take turns.
        self.drain_loop = ThreadPoolExecutor(1, "queues-drain")
        self._workers = ThreadPoolExecutor(2 * MAX_CONCURRENCY, "queues-worker")
        self._event_loop = asyncio.new_event_loop()
        # This executor serves `asyncio.to_thread()` and `sync_to_async(thread_sensitive=False)` in async handlers.
        self._event_loop.set_default_executor(extra_connections.ClosingExecutor(thread_name_prefix="queues-to-thread"))
        self._event_thread = threading.Thread(target=self._run_event_loop, name="queues-async", daemon=True)
        self._event_thread.start()
        self._is_closing = False
        self._idle_timer: asyncio.TimerHandle | None = None
        self.reset_sql = ""
        self.subscribed_sources: set[str] = set()
        self.usage = RecentUsage()
        self.recent = quick.RecentDrains()
        self._is_saving_counts_soon = False
        self.roll_up_at = -math.inf
        """The `time.monotonic()` value from which a drain of this process may next call `counters.roll_up`."""

    def _run_event_loop(self) -> None:
        while True:
            # An async handler that raises one of these exceptions stops the event loop. Restart the loop, so that the
            # other handlers continue.
            with suppress(SystemExit, KeyboardInterrupt):
                self._event_loop.run_forever()
            if self._is_closing:
                return

    def start_worker(self, function: Callable[[], object]) -> Future[object]:
        """Run `function` on a worker thread, and return its future.

        The thread is started through `sync_to_async`, like a synchronous view under ASGI. As a result, all async
        handlers run on this process's one event loop, so they can share clients. Their ORM calls run on the worker
        thread.
        """
        coroutine = sync_to_async(function, thread_sensitive=False, executor=self._workers)()
        return asyncio.run_coroutine_threadsafe(coroutine, self._event_loop)

    @property
    def event_thread_id(self) -> int | None:
        return self._event_thread.ident

    def is_event_loop_blocked(self) -> bool:
        """Return True if the event loop does not respond within a second, as when an async handler blocks it."""
        responded = threading.Event()
        self._event_loop.call_soon_threadsafe(responded.set)
        return not responded.wait(1)

    def call_on_drain_loop[T](self, function: Callable[[], T]) -> T:
        """Call `function` on the drain loop's thread, and return its result.

        If a drain is running on that thread, the call waits for the drain to end. The waiting thread reports `stalls`.
        """

        def call() -> T:
            stalls.start_step()
            try:
                self.connect()
                return function()
            except Error:
                self.disconnect()
                raise
            finally:
                stalls.end_step()
                self.close_connection_when_idle()

        future = self.drain_loop.submit(call)
        while not wait([future], timeout=stalls.CHECK_SECONDS).done:
            stalls.report()
        return future.result()

    def connect(self) -> None:
        """Give the drain loop's thread a working connection. Raises django.db.Error if that fails."""
        if connection.connection is not None and not connection.is_usable():
            self.disconnect()
        if connection.connection is None:
            use_unpooled_connection()
            self.reset_sql = build_reset_sql()
            self.subscribed_sources = set()
            self.discard_broken_connections()  # PostgreSQL may have restarted while this thread had no connection.

    def close_connection_when_idle(self) -> None:
        """Close the drain loop's connection after IDLE_SECONDS, unless this is called again before then."""

        def restart_timer() -> None:
            if self._idle_timer:
                self._idle_timer.cancel()
            # The executor has one thread, so it never closes the connection during a drain.
            self._idle_timer = self._event_loop.call_later(IDLE_SECONDS, self.drain_loop.submit, connections.close_all)

        self._event_loop.call_soon_threadsafe(restart_timer)

    def save_counts_soon(self) -> None:
        """Save the counts of quick drains within THOROUGH_SECONDS, even if no other drain follows."""
        if not self._is_saving_counts_soon:
            self._is_saving_counts_soon = True
            loop = self._event_loop
            loop.call_soon_threadsafe(loop.call_later, quick.THOROUGH_SECONDS, self.save_counts)

    def save_counts(self) -> Future[None]:
        def save() -> None:
            self._is_saving_counts_soon = False
            if connection.connection is not None:  # After an outage, the counts wait for the next drain.
                self.recent.counter.save()

        return self.drain_loop.submit(save)

    def discard_broken_connections(self) -> None:
        """Test the pool's idle connections, and discard the broken ones.

        Otherwise a worker thread would find them one at a time, and the pool would make it wait longer after each.
        """
        pool = database.create_pooled_connection().pool
        if not pool.closed:
            pool.check()

    def disconnect(self) -> None:
        """Close this thread's connection and the pool. After a restart or a failover, all of them are stale."""
        connection.close()
        database.create_pooled_connection().close_pool()

    def close(self) -> None:
        """Close the connections and stop the threads. No drain may be running."""
        self.save_counts()
        self.drain_loop.submit(self.disconnect).result()
        self.drain_loop.shutdown()
        self._workers.shutdown()
        self._is_closing = True
        self._event_loop.call_soon_threadsafe(self._event_loop.stop)
        self._event_thread.join()
        self._event_loop.close()


_lock = threading.Lock()
_threads_by_process: dict[int, Threads] = {}


def get_threads() -> Threads:
    """Return the threads of this process, starting them on first use and again after a fork."""
    with _lock:
        if os.getpid() not in _threads_by_process:
            _threads_by_process[os.getpid()] = Threads()
        return _threads_by_process[os.getpid()]


def flush_counts(timeout: float = 1) -> None:
    """Save the counts of this process's quick drains now, because the process is about to exit."""
    if threads := _threads_by_process.get(os.getpid()):
        wait([threads.save_counts()], timeout)


def close_threads() -> None:
    """Stop the threads of this process, if it has any. The next drain starts new ones."""
    with _lock:
        if threads := _threads_by_process.pop(os.getpid(), None):
            threads.close()
