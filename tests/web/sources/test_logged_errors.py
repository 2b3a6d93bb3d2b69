"""The overview's notice about logged errors without letters, and the line that opts a task out."""

import json
import shlex

import pytest

from deadletters.client.storage.capture import Options
from deadletters.models import FailureGroup
from deadletters.reports.logged_errors import list_logged_errors
from deadletters.triage.groups.refingerprint import update_groups
from tests.support.html import get_text, select, select_one
from tests.support.protocol import RemoteWorker

pytestmark = pytest.mark.django_db

NOTICE = "#uncaptured-errors"
ERROR = 'Traceback (most recent call last):\n  File "mail.py", line 7, in send\nOSError: SMTP is down'
ODD_NAMES = ["auth.reset_password", "'\"]); 1 / 0 #\\", "send[eu]", "*", "<b>$(x)\n\u202e📧"]


def report_error(*, without_exception=1, **status):
    counts = {"mail.send": {"logged_error": 1, "without_exception": without_exception}}
    RemoteWorker().beat(counts_sequence=1, task_counts=counts, **status)


def copy_options(response, selector):
    return eval(f"dict({select_one(response, f'{selector} [data-copy]').get('data-copy')})")


@pytest.mark.parametrize("choice", ["opt-in", "opt-out"])
def test_notice_ends_when_the_workers_restart_with_any_of_the_shown_options(page, choice):
    report_error(is_stopped=True)
    assert "mail.send" in get_text(select_one(page.get("/"), NOTICE))
    sources = page.get("/sources/")

    RemoteWorker().beat(counts_sequence=0, **copy_options(sources, f"[data-option={choice}]"))

    assert not select(page.get("/"), NOTICE)


def test_notice_stays_while_any_worker_misses_exceptions(page):
    report_error(without_exception=0, fail_on_logged_exception=False)
    RemoteWorker().beat(counts_sequence=0, logged_errors={})
    RemoteWorker("shipping").beat(counts_sequence=0)

    assert select(page.get("/?source=billing"), NOTICE)
    assert not select(page.get("/?source=shipping"), NOTICE)


def test_upgrading_the_client_ends_the_notice_about_exceptions(page):
    report_error(without_exception=0, fail_on_logged_exception=False, is_stopped=True)
    assert select(page.get("/"), NOTICE)

    RemoteWorker().beat(counts_sequence=0, logged_errors={})

    assert not select(page.get("/"), NOTICE)


@pytest.mark.parametrize(
    ("status", "is_old"), [({"fail_on_logged_exception": True}, True), ({"logged_errors": {}}, False)]
)
def test_page_warns_before_an_old_client_gets_an_option_that_it_refuses(page, status, is_old):
    report_error(**status)

    assert bool(select(page.get("/sources/"), "[data-old-client]")) == is_old


def test_line_keeps_the_choices_of_an_old_client(page):
    report_error(fail_on_logged_exception=True, fail_on_logged_error=["chat.*"], ignore_logged_errors=["chat.ping"])

    option = copy_options(page.get("/sources/"), "[data-option=opt-in]")["logged_errors"]

    assert list(option.items()) == [("mail.send", "all"), ("chat.ping", "none"), ("chat.*", "all")]


def test_task_that_an_earlier_pattern_opts_in_is_not_called_opted_out():
    RemoteWorker().beat(logged_errors={"mail.*": "all", "mail.send": "none", "*": "none"})

    (errors,) = list_logged_errors()

    assert not errors.is_opted_out("mail.send")
    assert errors.is_opted_out("chat.post")


def test_all_sources_take_one_query(django_assert_num_queries):
    report_error()
    RemoteWorker("shipping").beat()

    with django_assert_num_queries(1):
        assert [len(errors.tasks) for errors in list_logged_errors()] == [1, 0]


@pytest.mark.parametrize("name", ODD_NAMES)
def test_group_and_letter_opt_out_exactly_their_task_and_keep_earlier_choices(page, name):
    worker = RemoteWorker()
    worker.beat(logged_errors={"chat.*": "none", "*": "all"})
    letter = worker.fail(
        type=name, headers={"task": name, "id": "task-1"}, error=ERROR, source_reason="exception_logged"
    )
    update_groups()

    for subject in (letter, FailureGroup.objects.get()):
        copied = copy_options(page.get(subject.get_absolute_url()), ".opt-out")
        options = Options(**copied)
        assert [task for task in (name, "chat.post", "other") if options.get_logged_reason(task)] == ["other"]

    worker.beat(**copied)
    assert not select(page.get(letter.get_absolute_url()), ".opt-out [data-copy]")


def test_task_that_raised_has_no_opt_out(page):
    assert not select(page.get(RemoteWorker().fail(error=ERROR).get_absolute_url()), ".opt-out")


def test_names_and_patterns_are_masked(page):
    worker, name = RemoteWorker(), "password=hunter2"
    worker.beat(
        counts_sequence=1,
        task_counts={name: {"logged_error": 1, "without_exception": 1}},
        ignore_logged_errors=[f"old {name}"],
    )

    assert b"hunter2" not in page.get("/").content + page.get("/sources/").content


@pytest.mark.parametrize("name", ODD_NAMES)
def test_lines_for_the_settings_and_the_environment_keep_the_other_options(settings, name):
    options = {"report_running": False}
    connector = {"BACKEND": "deadletters.connectors.celery.CeleryConnector", "OPTIONS": dict(options)}
    settings.DEADLETTERS = {"CONNECTORS": {"jobs": connector}}
    (errors,) = list_logged_errors()

    exec(errors.format_opt_out([name]).text, {"DEADLETTERS": settings.DEADLETTERS})
    settings.OPTIONS_FROM_ENVIRONMENT = {"jobs": options}
    (assignment,) = shlex.split(errors.format_opt_out([name]).text)

    assert json.loads(assignment.removeprefix("DEADLETTERS_CAPTURE_OPTIONS=")) == connector["OPTIONS"]
    assert list(filter(Options(**connector["OPTIONS"]).get_logged_reason, [name, "other"])) == ["other"]
