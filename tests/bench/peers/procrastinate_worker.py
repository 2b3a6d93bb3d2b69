"""Defer COUNT jobs that each insert a row, and run a procrastinate worker that deletes finished jobs."""

import asyncio
import os
import sys

from procrastinate import App, PsycopgConnector

from tests.bench import peers, work

app = App(connector=PsycopgConnector(conninfo=os.environ["DATABASE_URL"]))
write = app.task(name="write")(work.write)


async def main(count: int) -> None:
    async with app.open_async():
        if not await app.check_connection_async():
            await app.schema_manager.apply_schema_async()
        for payloads in work.build_backlog(count):
            await write.batch_defer_async(*({"payload": payload} for payload in payloads))
        await app.connector.execute_query_async("ANALYZE procrastinate_jobs")
        await app.run_worker_async(concurrency=1, delete_jobs="always")


if __name__ == "__main__":
    peers.set_up_django()
    asyncio.run(main(int(sys.argv[1])))
