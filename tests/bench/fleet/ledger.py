"""The failures that have really happened, and their comparison with the dashboard's letters."""

import time
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

SOURCE = "fleet"
LETTERS_SQL = f"""
    SELECT origin ->> 'identity', source_reason,
        (SELECT count(*) FROM deadletters_occurrences WHERE dead_letter_id = letter.dead_letter_id)
    FROM wh_dead_letters AS letter WHERE source_table = '{SOURCE}'
"""


class Letter(NamedTuple):
    """A row of `LETTERS_SQL`."""

    task_id: str
    reason: str
    occurrences: int


def add_failure(path: Path, task_id: str) -> None:
    with path.open("a") as file:
        file.write(f"{task_id} {time.monotonic()}\n")


def read_failures(path: Path) -> dict[str, float]:
    """Return the monotonic time of each failure by task ID."""
    *lines, _incomplete = path.read_text().split("\n")
    return {task_id: float(failed_at) for task_id, failed_at in map(str.split, lines)}


def check_letters(letters: Sequence[Letter], *, failed: Collection[str], killed: Collection[str]) -> Iterator[str]:
    """Describe each way in which the letters differ from one for each task that has failed or was killed."""
    counts = Counter(letter.task_id for letter in letters)
    crashes = {letter.task_id for letter in letters if letter.reason == "worker_died"}
    problems = {
        "Failures without a letter": set(failed) - set(counts),
        "Failures stored twice": {each.task_id for each in letters if counts[each.task_id] > 1 or each.occurrences > 1},
        "Letters without a failure": set(counts) - crashes - set(failed),
        "False crashes": crashes - set(killed),
        "Crashes that were not found": set(killed) - crashes,
    }
    for problem, task_ids in problems.items():
        if task_ids:
            yield f"{problem}: {len(task_ids):,}, such as {min(task_ids)}"
