"""Check the rows that handlers wrote against the delivery guarantees."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence


def check_effects(effects: Sequence[tuple[int, str | None]], max_effects: Mapping[int, int]) -> Iterator[str]:
    """Yield an error for each broken guarantee.

    Args:
        effects: The message number and stream of each row, in the order of writing.
        max_effects: For each message that must succeed, the most rows that it may write: 1 if its handler is atomic.
    """
    counts = Counter(number for number, _ in effects)
    problems = {
        "Missing effects": max_effects.keys() - counts.keys(),
        "Unexpected effects": counts.keys() - max_effects.keys(),
        "Repeated effects": {number for number, limit in max_effects.items() if counts[number] > limit},
        "Effects out of stream order": set(),
    }
    latest: dict[str, int] = {}
    for number, stream in effects:
        if stream is not None:
            if number < latest.get(stream, number):
                problems["Effects out of stream order"].add(number)
            latest[stream] = number
    for problem, numbers in problems.items():
        if numbers:
            yield f"{problem}: {len(numbers):,}, starting with messages {sorted(numbers)[:10]}"
