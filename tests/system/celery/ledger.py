"""An append-only file in which the sample project records what happens, without the help of Deadletters."""

import os
import pickle
from pathlib import Path
from typing import Any

Record = dict[str, Any]


class Ledger:
    """One record per line. Several processes can write, and each reads on from where it stopped."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "ledger"
        self.records: list[Record] = []
        self._offset = 0

    def write(self, event: str, task_id: str | None, **fields: Any) -> None:
        # Pickle keeps the types of header values, and a single write is never mixed with another process's.
        line = pickle.dumps({"event": event, "id": task_id, **fields}).hex() + "\n"
        descriptor = os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        try:
            os.write(descriptor, line.encode())
        finally:
            os.close(descriptor)

    def read(self) -> list[Record]:
        """Return the records so far. Each has the number of the `round` in which it was written."""
        with self.path.open("rb") as file:
            file.seek(self._offset)
            for line in file:
                if not line.endswith(b"\n"):
                    break
                self._offset += len(line)
                previous = {"round": self.records[-1]["round"]} if self.records else {}
                self.records.append(previous | pickle.loads(bytes.fromhex(line.decode())))
        return self.records
