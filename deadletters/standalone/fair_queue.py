"""Decide which waiting request gets the next thread, so that a long queue delays no other queue."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager

MAX_WAITING = 500
"""Each request has a connection, of which a process may be limited to 768."""
MAX_WAIT_SECONDS = 8
"""A worker gives up after 20 seconds and repeats its request, so a late response would be wasted."""
MAX_THREAD_FRACTION = 0.6
"""The part that one queue can have of the threads that the other queues are not using."""


class Overloaded(Exception):
    """A request has waited too long, or was the last in the longest queue when too many were waiting."""


class FairQueue:
    """Keeps a queue for each key. A free thread goes to the queue that has the fewest. Only the event loop uses it."""

    def __init__(self, threads: int) -> None:
        self.threads = threads
        self.running: Counter[Hashable] = Counter()
        self.waiting: dict[Hashable, list[asyncio.Future[bool]]] = {}
        """Each future's result says whether its request has been given a thread."""

    @asynccontextmanager
    async def take_turn(self, key: Hashable) -> AsyncIterator[None]:
        """Wait for the right to use a thread during the block. Raises Overloaded, unless the key is None."""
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
            if self.running[key] >= MAX_THREAD_FRACTION * (self.running[key] + free):
                return  # The other waiting queues have at least as many threads, so they are at the limit too.
            self.running[key] += 1
            # `min` picks the first key in a tie. Moving this key to the end makes tied queues take turns.
            self.waiting[key] = self.waiting.pop(key)
            self._end_wait(key, self.waiting[key][0], has_thread=True)

    def _refuse_excess(self) -> None:
        lengths = Counter({key: len(turns) for key, turns in self.waiting.items() if key is not None})
        if lengths.total() > MAX_WAITING:
            longest = max(lengths, key=lambda key: lengths[key])
            self._end_wait(longest, self.waiting[longest][-1], has_thread=False)

    def _end_wait(self, key: Hashable, turn: asyncio.Future[bool], *, has_thread: bool) -> None:
        turn.set_result(has_thread)
        self.waiting[key].remove(turn)
        if not self.waiting[key]:
            del self.waiting[key]
