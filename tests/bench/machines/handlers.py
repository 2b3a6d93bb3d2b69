from pathlib import Path

from queues import Terminal, handles
from tests.bench.harness import execute

FIX = Path("fixed")


@handles("ledger.inbox")
@handles("ledger.outbox")
@handles("ledger.recovery")
def handle(message):
    if not FIX.exists():
        raise Terminal(ValueError("The ledger is closed."))
    row = (message.type.removeprefix("ledger."), message.payload, message.meta.stream_id)
    execute("INSERT INTO effects (kind, number, stream) VALUES (%s, %s, %s)", *row)
