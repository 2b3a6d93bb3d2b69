"""The hash of the masking code changes with the code, and with nothing else."""

import pytest

from queues.masking.source_code import hash_code

CODE = b'''"""Rules."""
PATTERN = """a # b"""
def mask(text):
    if text:
        text = text.strip()
    return text[:2]
'''


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"Rules.", b"The rules."),
        (b"if text:", b"if text:  # A reason."),
        (b"def mask(text):\n", b'"""The pattern."""\n\n\ndef mask(text):\n    """Mask it."""\n'),
        (b"text[:2]", b"(\n        text[:2]\n    )"),
    ],
    ids=["docstring", "comment", "new docstrings", "formatting"],
)
def test_prose_and_formatting_do_not_count(old, new):
    assert old in CODE
    assert hash_code([CODE.replace(old, new)]) == hash_code([CODE])


@pytest.mark.parametrize(
    ("old", "new"),
    [(b"a # b", b"a # c"), (b"[:2]", b"[2:]"), (b"[:2]", b"[:3]"), (b"    return", b"        return")],
    ids=["string", "position", "number", "indentation"],
)
def test_any_change_to_the_code_counts(old, new):
    assert hash_code([CODE.replace(old, new)]) != hash_code([CODE])
