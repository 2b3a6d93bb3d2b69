"""Letters whose task lists the error in `throws`."""

from io import StringIO

import pytest
from django.core.management import call_command

from tests.support.api import APIClient
from tests.support.factories import create_run
from tests.support.html import get_text, select, select_one
from tests.support.protocol import RemoteWorker


@pytest.fixture
def letters(db):
    worker, details = RemoteWorker(), [{"listed_in_throws": True}] * 2 + [{"listed_in_throws": "no"}, None]
    return [worker.fail(id=str(number), detail=detail) for number, detail in enumerate(details)]


def test_letter_says_whether_its_error_is_expected(page, letters):
    api = APIClient("Operators")
    for letter, is_expected in zip(letters, [True, True, False, False], strict=True):
        assert bool(select(page.get(letter.get_absolute_url()), "[data-expected]")) is is_expected
        assert api.get(f"letters/{letter.pk}/").json()["is_expected"] is is_expected


def test_previews_count_the_expected_errors(page, letters):
    output = StringIO()
    ids = [str(letter.pk) for letter in letters]
    call_command("dead_letters", "recover", *ids, "--dry-run", stdout=output, stderr=output)
    run = create_run(letters)

    assert "expects this error (2)" in output.getvalue()
    assert "2 letters" in get_text(select_one(page.get(run.get_absolute_url()), "[data-warning=expected]"))
    assert APIClient("Operators").get(f"runs/{run.pk}/").json()["expected_errors"] == 2
