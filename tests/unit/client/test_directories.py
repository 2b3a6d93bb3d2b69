"""Which records a worker takes over from the directories of other tokens."""

import pytest
from celery import Celery

from deadletters.client.capture import Capture, Options
from deadletters.client.directories import adopt_records, choose_directory, mark_token


@pytest.fixture
def start(tmp_path):
    def start_worker(source, *, name="shop", queue="default", answers=(), fails=False):
        with Celery(name, broker="redis://127.0.0.1:1", set_as_current=False, fixups=[]) as app:
            app.conf.task_default_queue = queue
            token = f"dls_{source}_{'0' * 48}" if source else "a typo"
            capture = Capture(choose_directory(app, str(tmp_path), token), "", Options())
            capture.doubtful_spools = adopt_records(capture.spool, app)
        for is_accepted in answers:
            mark_token(capture.spool, is_accepted=is_accepted)
        if fails:
            capture.spool.add({"kind": "failure"})
        return capture.spool.has_records(), any("another token" in text for text in capture.find_warnings())

    return start_worker


ADOPTED, REPORTED, IGNORED = (True, False), (False, True), (False, False)


@pytest.mark.parametrize(
    ("earlier", "result"),
    [
        ({"source": None}, ADOPTED),
        ({"source": "staging", "answers": [False]}, ADOPTED),
        ({"source": "shipping", "answers": [True]}, IGNORED),
        ({"source": "shipping", "answers": [False, True]}, IGNORED),
        ({"source": "shipping", "answers": [True, False]}, REPORTED),
        ({"source": "shipping"}, REPORTED),
        ({"source": None, "name": "another app"}, IGNORED),
        ({"source": None, "queue": "another queue"}, IGNORED),
    ],
    ids=str,
)
def test_only_the_records_of_a_token_that_never_worked_are_adopted(start, earlier, result):
    start(**earlier, fails=True)

    assert start("billing") == result


@pytest.mark.parametrize(("second", "result"), [({"queue": "mail"}, ADOPTED), ({"name": "another app"}, REPORTED)])
def test_records_of_several_workers_are_adopted_only_if_they_have_one_app(start, second, result):
    start("staging", answers=[False], fails=True)
    start("staging", **second, answers=[False], fails=True)

    assert start("billing") == result


def test_the_root_can_be_in_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    with Celery(broker="redis://127.0.0.1:1", set_as_current=False, fixups=[]) as app:
        assert choose_directory(app, "~/spool", f"dls_billing_{'0' * 48}") == tmp_path / "spool" / "billing"
