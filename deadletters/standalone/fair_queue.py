"""Fair queuing for the web server's threads, so that a client with many requests cannot delay the other clients.

The caller gives each request a key that identifies its client. Requests with the same key wait in one queue, in order
of arrival. This module only counts threads and grants turns. `gateway.Threads` runs the requests.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager

MAX_WAITING = 500
"""The most requests that may wait. Each holds a connection, and a server process may be limited to 768 connections."""
MAX_WAIT_SECONDS = 8
"""The longest wait for a thread. A worker's request times out after 20 seconds, so a late response is wasted."""
MAX_THREAD_FRACTION = 0.6
"""Limits a queue to this fraction of the threads that other queues are not using, rounded up.

For example, a single busy queue gets 6 of 10 threads, which leaves 4 free for other clients.
"""


class Overloaded(Exception):
    """A request was refused a thread, because it waited too long or too many requests were waiting."""


class FairQueue:
    """Shares a fixed number of threads among queues of requests, with one queue for each key.

    A free thread goes to the queue that is using the fewest threads. The class is not thread-safe, so use it only from
    the event loop.
    """

    def __init__(self, threads: int) -> None:
        self.threads = threads
        self.running: Counter[Hashable] = Counter()
        """The number of threads that each key is using."""
        self.waiting: dict[Hashable, list[asyncio.Future[bool]]] = {}
        """Each key's waiting requests. A future's result is True if its request gets a thread, and False if refused."""

    @asynccontextmanager
    async def take_turn(self, key: Hashable) -> AsyncIterator[None]:
        """Wait in the queue of `key` until a thread is free, and reserve that thread for the duration of the block.

        A request with the key None waits without a time limit, and is never refused.

        Raises:
            Overloaded: The request waited too long, or too many requests were waiting.
        """
        turn: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.waiting.setdefault(key, []).append(turn)
        self._assign_threads()
        self._refuse_excess()
        try:
            if not turn.done():
                await asyncio.wait([turn], timeout=None if key is None else MAX_WAIT_SECONDS)
            has_thread = turn.done() and turn.result()
            if not has_thread:
                raise Overloaded
            yield
        finally:
            if not turn.done():
                self._end_wait(key, turn, has_thread=False)
            elif turn.result():
                self.running -= Counter([key])  # Subtracts 1, and removes the key at 0.
                self._assign_threads()

    def _assign_threads(self) -> None:
        """Give each free thread to the oldest request of the queue that is using the fewest threads."""
        while self.waiting:
            free = self.threads - self.running.total()
            if not free:
                return
            key = min(self.waiting, key=lambda key: self.running[key])
            unused_by_others = self.running[key] + free
            if self.running[key] >= MAX_THREAD_FRACTION * unused_by_others:
                return  # The other waiting queues have at least as many threads, so they are at the limit too.
            self.running[key] += 1
            # `min` picks the first key in a tie. Moving this key to the end makes tied queues take turns.
            self.waiting[key] = self.waiting.pop(key)
            self._end_wait(key, self.waiting[key][0], has_thread=True)

    def _refuse_excess(self) -> None:
        """Refuse the newest request in the longest queue if more than `MAX_WAITING` requests are waiting."""
        lengths = Counter({key: len(turns) for key, turns in self.waiting.items() if key is not None})
        if lengths.total() > MAX_WAITING:
            longest = max(lengths, key=lambda key: lengths[key])
            self._end_wait(longest, self.waiting[longest][-1], has_thread=False)

    def _end_wait(self, key: Hashable, turn: asyncio.Future[bool], *, has_thread: bool) -> None:
        turn.set_result(has_thread)
        self.waiting[key].remove(turn)
        if not self.waiting[key]:
            del self.waiting[key]
