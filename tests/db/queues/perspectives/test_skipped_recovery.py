"""The page and the CLI report a skipped recovery with its reason, and never as recovered."""

import json
from io import StringIO

import pytest
from bs4 import BeautifulSoup
from django.core.management import call_command

from deadletters.management.subcommands import wait
from deadletters.models import DeadLetter
from queues import Terminal
from queues.core.sources import PERSPECTIVES
from tests.support.draining import drain
from tests.support.projecting import append_events
from tests.support.roundtrip import post_recover, render_all_views

pytestmark = pytest.mark.django_db


@pytest.fixture
def letter(project):
    """A dead-lettered event that a later event has overtaken."""
    project(after_death="continue")["raises"][1] = Terminal("broken")
    append_events("a", 2)
    drain(PERSPECTIVES)
    return DeadLetter.objects.get()


def test_page_and_export_show_the_skip_reason(letter):
    post_recover(letter)
    drain(PERSPECTIVES)

    views = render_all_views(letter)

    reason = letter.occurrences.get().skip_reason
    status = BeautifulSoup(views["page"], "html.parser").select_one("#state").get_text()
    assert reason in status
    assert "Recovered" not in status
    assert reason in views["export"]


def test_recover_wait_fails_with_the_skip_reason(letter, other_operator, monkeypatch):
    monkeypatch.setattr(wait, "_poll", lambda context, timeout: [drain(PERSPECTIVES)])
    stdout = StringIO()

    with pytest.raises(SystemExit, match="1"):
        call_command("dead_letters", "recover", str(letter.pk), "--wait", "--json", "--as", "olga", stdout=stdout)

    result = json.loads(stdout.getvalue())
    assert (result["outcome"], result["reason"]) == ("skipped", letter.occurrences.get().skip_reason)
