"""The caches of masking save work that the letters of a group share, and change no result."""

import json
from random import Random
from unittest.mock import Mock

import pytest

from queues.masking import documents, text
from queues.masking.documents import mask_json
from queues.masking.secrets import formats
from queues.masking.secrets import text as named
from queues.masking.text import MASK, Budget, mask_text
from tests.bench.masking_samples import INNOCENT, SECRETS

SAMPLES = [document for _label, document, _value in SECRETS + INNOCENT]
LINES = [sample if isinstance(sample, str) else json.dumps(sample) for sample in SAMPLES]
ODD_VALUES = [4.242424242424242e15, 4242424242424242, "a\x00b", "\ud800", '["pin", "7391"]', "é" * 201, "", None, True]
FRAMES = "".join(f'  File "/srv/shop/step{n}.py", line {n}, in charge\n    post(url, token)\n' for n in range(40))


def build_trace(random):
    lines = FRAMES.splitlines(keepends=True)
    for line in random.sample(LINES, random.randrange(6)):
        position = random.choice([0, len(lines), random.randrange(len(lines))])
        lines.insert(position, random.choice(["", "  ", "\\"]) + line + random.choice(["\n", "\r\n", ""]))
    return "".join(lines)


def build_document(random):
    members = {f"field{n}": value for n, value in enumerate(random.sample(SAMPLES, 3) + random.sample(ODD_VALUES, 3))}
    return json.dumps(members).replace("4242424242424242.0", "4.242424242424242e15")


def mask_samples():
    """Return the results for a fixed series of traces and documents, with the work that they were charged."""
    random = Random(1)
    results = []
    for _ in range(150):
        budget = Budget()
        masked = mask_json(build_document(random), max_steps=random.choice([300, 100_000]))
        secrets = [(secret, secret.original) for secret in masked.secrets]
        results += [mask_text(build_trace(random), budget), budget.steps, masked.text, masked.hidden_reason, secrets]
    return results


@pytest.mark.parametrize("max_characters", [150, documents.MAX_CHARACTERS])
def test_shortcuts_change_no_result(monkeypatch, max_characters):
    monkeypatch.setattr(documents, "MAX_CHARACTERS", max_characters)
    results = mask_samples()
    monkeypatch.setattr(documents, "_is_harmless", Mock(return_value=False))
    monkeypatch.setattr(text, "_scan_trace", text._scan)
    monkeypatch.setattr(formats, "_ANY_TRIGGER", Mock())
    monkeypatch.setattr(named, "_VALUE_FIELD", Mock())

    assert results == mask_samples()


def test_frames_of_a_group_are_scanned_once(monkeypatch):
    find_keys = Mock(wraps=text.find_keys)
    monkeypatch.setattr(text, "find_keys", find_keys)
    text._scan_part.cache_clear()

    for order in range(3):
        mask_text(f"Declined: order {order}\nTraceback (most recent call last):\n{FRAMES}Declined: order {order}\n")

    assert sum("step39" in call.args[0] for call in find_keys.call_args_list) == 1


def test_value_that_was_harmless_is_masked_after_the_settings_change(settings):
    assert mask_json('["ACCT-123456"]').value == ["ACCT-123456"]

    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"ACCT-\d{6}"]}

    assert mask_json('["ACCT-123456"]').value == [MASK]
