"""Run a PgQueuer worker that waits for jobs. With the argument "install", only create its empty tables."""

import asyncio
import json
import os
import sys

import asyncpg
import uvloop
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver
from pgqueuer.queries import Queries

from tests.bench import work


async def install() -> None:
    connection = await asyncpg.connect(os.environ["DATABASE_URL"])
    if not await connection.fetchval("SELECT to_regclass('pgqueuer')"):
        await Queries(AsyncpgDriver(connection)).install()
    await connection.execute("TRUNCATE pgqueuer, pgqueuer_log")


async def listen(batch_size: int) -> None:
    worker = PgQueuer(AsyncpgDriver(await asyncpg.connect(os.environ["DATABASE_URL"])))
    # PgQueuer gives a job no connection. A job that needs a transaction takes one from the application's pool.
    pool = await asyncpg.create_pool(os.environ["DATABASE_URL"], min_size=0, max_size=len(work.BRIEF_TYPES))

    @worker.entrypoint("bench.noop")
    async def noop(job):
        work.noop(json.loads(job.payload))

    async def brief(job):
        async with pool.acquire() as connection, connection.transaction():
            await asyncio.sleep(work.BRIEF_SECONDS)

    for name in work.BRIEF_TYPES:
        worker.entrypoint(name)(brief)
    await worker.run(batch_size=batch_size)


if __name__ == "__main__":
    uvloop.run(install() if sys.argv[1] == "install" else listen(int(sys.argv[1])))
