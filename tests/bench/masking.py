"""How many secrets the masking rules hide, and how many innocent values."""

from typing import Any

from deadletters.common.json_text import dump_json
from queues.masking.documents import mask
from queues.masking.text import mask_text
from tests.bench.harness import Bench
from tests.bench.masking_samples import INNOCENT, SECRETS


def masking(bench: Bench) -> None:
    """A secret counts as shown if any eight consecutive characters of it are, unless its surroundings have them too."""
    shown = [label for label, document, value in SECRETS if is_partly_shown(document, value)]
    hidden = [label for label, document, value in INNOCENT if value not in render(document, is_masked=True)]
    bench.check("secrets hidden", 100 - 100 * len(shown) / len(SECRETS), at_least=90, unit="%")
    bench.check("innocent values hidden", 100 * len(hidden) / len(INNOCENT), at_most=10, unit="%")
    print(f"  Shown: {', '.join(shown)}\n  Hidden: {', '.join(hidden)}")


def is_partly_shown(document: Any, secret: str) -> bool:
    masked, surroundings = render(document, is_masked=True), render(document, is_masked=False).replace(secret, "")
    parts = (secret[start : start + 8] for start in range(max(len(secret) - 7, 1)))
    return any(part in masked and part not in surroundings for part in parts)


def render(document: Any, *, is_masked: bool) -> str:
    if isinstance(document, str):
        return mask_text(document) if is_masked else document
    return dump_json(mask(document) if is_masked else document)
