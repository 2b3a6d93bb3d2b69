"""The code in the README and the tutorial runs in a new Django project."""

import re
import shlex

import pytest

from tests.support.host_project import ROOT

LETTERS_SQL = """
SELECT l.dead_letter_id, l.recovery_status, s.type, s.id
  FROM wh_dead_letters l JOIN deadletters_subjects s USING (dead_letter_id)
"""
OPEN, RECOVERED = 0, 3


def read_blocks(path, language):
    return re.findall(rf"^```{language}.*?\n(.*?)^```", (ROOT / path).read_text(), re.MULTILINE | re.DOTALL)


def run_console_block(host, block):
    """Run a block's command, check that it prints the documented lines, and return its output."""
    command, *expected = block.splitlines()
    output = host.run(*shlex.split(command.removeprefix("$ python "))).stdout
    assert set(expected) <= set(output.splitlines())
    return output


def test_readme_handler_creates_a_letter_about_its_order(host):
    *_, handler, sender = read_blocks("README.md", "python")
    host.append("shop/handlers.py", handler)

    host.evaluate(f"{sender}\nfrom queues.testing import drain\ndrain()")

    assert [row[1:] for row in host.query(LETTERS_SQL)] == [(OPEN, "order", "1042")]


@pytest.mark.slow
def test_tutorial_ends_with_a_recovered_letter(host):
    handler, sender, fix = read_blocks("docs/tutorial.md", "python")
    first_drain, listing, second_drain = read_blocks("docs/tutorial.md", "console")
    host.append("shop/handlers.py", handler)

    host.evaluate(sender)
    run_console_block(host, first_drain)
    ((letter_id, *state),) = host.query(LETTERS_SQL)
    assert state == [OPEN, "order", "1042"]
    assert str(letter_id) in run_console_block(host, listing)

    host.append("shop/handlers.py", fix)
    host.manage("dead_letters", "recover", str(letter_id))
    run_console_block(host, second_drain)
    assert host.query(LETTERS_SQL) == [(letter_id, RECOVERED, "order", "1042")]
