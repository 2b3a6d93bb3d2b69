"""Statement timeouts and optional sections."""

from contextlib import contextmanager, nullcontext

import pytest
from django.contrib.auth.models import User
from django.db import OperationalError, connection, transaction
from django.test.utils import CaptureQueriesContext
from structlog.testing import capture_logs

from deadletters.base.display.sections import SectionError, load_section, share_savepoints
from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.models import Note
from tests.support.locking import lock_table

pytestmark = pytest.mark.django_db(transaction=True)

SLOW = "SELECT pg_sleep(20)"
SETTINGS = "SELECT current_setting('statement_timeout'), current_setting('lock_timeout'), current_setting('jit')"


def fetch(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()


@pytest.fixture(params=[nullcontext, transaction.atomic], ids=["autocommit", "nested"])
def outer_block(request):
    return request.param()


def test_limit_applies_only_inside_the_block(outer_block):
    with outer_block:
        before = fetch(SETTINGS)
        with statement_timeout(30):
            assert fetch(SETTINGS) == ("30s", "30s", "off")
            User.objects.create(username="saved")
        assert fetch(SETTINGS) == before
    assert User.objects.exists()


def test_timeout_rolls_back_the_block(outer_block):
    @statement_timeout(0.2)
    def write_then_stall():
        User.objects.create(username="discarded")
        fetch(SLOW)

    with outer_block:
        before = fetch(SETTINGS)
        with pytest.raises(OperationalError) as error:
            write_then_stall()
        assert is_timeout(error.value)
        assert not User.objects.exists()
        assert fetch(SETTINGS) == before


def test_slow_section_does_not_affect_other_queries(outer_block):
    with outer_block, capture_logs() as logs:
        User.objects.create(username="saved")
        slow = load_section("slow", lambda: fetch(SLOW), seconds=0.05)
        users = load_section("users", User.objects.count)

    assert (slow.value, slow.error, users.value) == (None, SectionError.TIMEOUT, 1)
    assert [(entry["event"], entry["section"]) for entry in logs] == [("section_timed_out", "slow")]


def test_section_times_out_waiting_for_a_lock(settings):
    settings.DEADLETTERS = {"SECTION_TIMEOUT_SECONDS": 0.05}

    with lock_table(Note._meta.db_table):
        assert load_section("notes", Note.objects.count).error is SectionError.TIMEOUT


def test_failed_section_is_logged_without_data(outer_block):
    with outer_block, capture_logs() as logs:
        section = load_section("broken", lambda: fetch("SELECT 'hunter2'::int"))
        assert fetch("SELECT 1") == (1,)

    assert section.error is SectionError.FAILED
    assert logs[0]["sqlstate"] == "22P02"
    assert "hunter2" not in str(logs)


@contextmanager
def page():
    with statement_timeout(30), share_savepoints():
        yield


def get_timeout():
    return fetch(SETTINGS)[0]


def fail():
    return load_section("broken", lambda: fetch("SELECT 1 / 0"))


def test_consecutive_sections_share_three_statements():
    with page(), CaptureQueriesContext(connection) as queries:
        values = [load_section("users", User.objects.count).value for _ in range(10)]
        fetch("SELECT 1")

    assert values == [0] * 10
    assert len(queries) == 10 + 3 + 1


def test_each_section_and_the_page_keep_their_own_timeouts():
    with page():
        timeouts = [load_section("timeout", get_timeout, seconds=seconds).value for seconds in (1, 1, 2)]
        timeouts.append(get_timeout())
        fail()
        timeouts.append(get_timeout())
        fail()
        timeouts.append(load_section("timeout", get_timeout, seconds=2).value)
        with statement_timeout(5):
            timeouts += [load_section("timeout", get_timeout, seconds=2).value, get_timeout()]
        timeouts.append(get_timeout())

    assert timeouts == ["1s", "1s", "2s", "30s", "30s", "2s", "2s", "5s", "30s"]


def test_failed_section_undoes_no_write_of_the_page():
    with page():
        load_section("users", User.objects.count)
        User.objects.create(username="between sections")
        assert fail().error is SectionError.FAILED
        with transaction.atomic():
            User.objects.create(username="in a block")
            load_section("users", User.objects.count)
        assert load_section("slow", lambda: fetch(SLOW), seconds=1).error is SectionError.TIMEOUT

    assert User.objects.count() == 2


def test_section_does_not_cancel_the_rollback_of_a_page():
    with page():
        User.objects.create(username="unwanted")
        load_section("users", User.objects.count)
        transaction.set_rollback(True)
        assert load_section("users", User.objects.count).error is SectionError.FAILED

    assert not User.objects.exists()


def test_failed_inner_section_does_not_fail_the_outer_one():
    def load():
        with transaction.atomic():
            return fail().error, User.objects.count()

    with page():
        assert load_section("outer", load).value == (SectionError.FAILED, 0)


def test_section_propagates_programming_errors():
    with pytest.raises(ZeroDivisionError):
        load_section("bug", lambda: 1 / 0)
