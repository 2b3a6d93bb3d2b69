"""A source with many failures does its work once for each, and does not hold up the others."""

from unittest.mock import Mock

import pytest
from django.db import connection
from django.utils import timezone

from deadletters import periodic_work
from deadletters.base.filters import LetterFilter
from deadletters.common import stack_traces
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.connectors.importing import rows
from deadletters.connectors.importing.storage import store_messages
from deadletters.contrib.alerts.incidents import check
from deadletters.contrib.alerts.models import Incident
from deadletters.groups import refingerprint, rollup
from deadletters.letters import descriptions, search_index
from deadletters.letters.queries import listing, pages
from deadletters.models import DeadLetter, FailureGroup
from queues.db import fetch_value
from queues.maintenance import job_runner
from queues.masking import text as masking
from tests.support.connectors import MemoryConnector, build_message
from tests.support.notifications import check_alerts
from tests.support.waiting import create_policy

pytestmark = pytest.mark.django_db


def build_failure(number, **fields):
    trace = f"\tat shop.Listener.run(Listener.java:1)\nCaused by: shop.TaxException: order {number}\n\t... 1 more"
    return build_message(identity=str(number), failure=Failure(message="shop.Wrapper: failed", trace=trace), **fields)


def list_searchable_sources():
    letters = DeadLetter.objects.filter(pk__in=search_index.get_current_entries().values("pk"))
    return set(letters.values_list("source_table", flat=True))


def test_trace_is_parsed_once_for_its_letter_and_once_for_its_search_entry(memory, monkeypatch):
    parsed = []

    def parse(lines):
        parsed.append(lines)
        return stack_traces.java.parse(lines)

    monkeypatch.setattr(stack_traces, "_PARSERS", [parse])
    stack_traces.parse_error_text.cache_clear()

    store_messages(memory, [build_failure(number) for number in range(5)])
    assert len(parsed) == 5

    stack_traces.parse_error_text.cache_clear()
    search_index.update_index()
    assert len(parsed) == 10
    assert search_index.get_current_entries().filter(error_line="shop.TaxException: order 3").exists()


@pytest.fixture
def long_traces(memory):
    """Five letters in new groups. Each trace is in a header too."""
    for number in range(5):
        frames = "".join(f"\tat shop.Plan{number}.step{step}(Plan.java:1)\n" for step in range(500))
        trace = f"shop.Storm{number}Exception: refused\n{frames}"
        failure = Failure.from_stored(trace.strip(), None)
        store_messages(memory, [build_message(identity=str(number), failure=failure, headers={"stacktrace": trace})])
    fetch_value("SELECT deadletters_roll_up_groups(1000, 0)")
    stack_traces.parse_error_text.cache_clear()
    masking._scan_part.cache_clear()


@pytest.mark.parametrize("work", [search_index.update_index, rollup.describe_new_groups])
def test_long_trace_is_scanned_once_and_only_its_first_frames_are_parsed(long_traces, monkeypatch, work):
    find_keys, parse_frame = Mock(wraps=masking.find_keys), Mock(wraps=stack_traces.java.find_application_method)
    monkeypatch.setattr(masking, "find_keys", find_keys)
    monkeypatch.setattr(stack_traces.java, "find_application_method", parse_frame)

    work()
    assert not FailureGroup.objects.filter(title="").exists()
    # The next task may run in another process.
    stack_traces.parse_error_text.cache_clear()
    masking._scan_part.cache_clear()
    search_index.update_index()

    assert search_index.get_current_entries().count() == 5
    assert sum("step499" in call.args[0] for call in find_keys.call_args_list) == 5
    assert sum(call.args[0].startswith("at ") for call in parse_frame.call_args_list) == 5 * 3
    assert set(FailureGroup.objects.values_list("title", flat=True)) == {f"Storm{n}Exception" for n in range(5)}


def test_index_does_not_describe_a_group_by_a_sample_that_it_has_lost(long_traces, monkeypatch):
    def replace_sample(*args, describe=descriptions.describe_masked_error):
        describe(*args)
        FailureGroup.objects.update(sample_letter_id=None, sample_line="ErasedError: gone")

    monkeypatch.setattr(descriptions, "describe_masked_error", replace_sample)

    search_index.update_index()

    assert set(FailureGroup.objects.values_list("title", flat=True)) == {"ErasedError"}


def test_traces_are_parsed_before_the_import_takes_its_locks(memory, monkeypatch):
    locks = []

    def compute_fingerprint(*args, compute=rows.compute_fingerprint, **kwargs):
        with connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()")
            locks.append(cursor.fetchone()[0])
        return compute(*args, **kwargs)

    monkeypatch.setattr(rows, "compute_fingerprint", compute_fingerprint)

    store_messages(memory, [build_failure(number) for number in range(3)])

    assert locks == [0, 0, 0]


@pytest.mark.parametrize("codes", [(WarningCode.MAY_NOT_RETURN, WarningCode.OTHER), (None, WarningCode.OTHER)])
def test_letters_with_different_warnings_do_not_share_a_decision(memory, codes):
    create_policy(source="memory", message_type="test.*")
    memory.sends_receipts = True
    warnings = [[LetterWarning(code, "Careful.")] if code else [] for code in codes]

    stored = store_messages(memory, [build_failure(number, warnings=warnings[number % 2]) for number in range(4)])

    letters = [DeadLetter.objects.get(pk=each.dead_letter_id) for each in stored]
    assert [letter.next_recovery_at is not None for letter in letters] == [True, False, True, False]


def test_import_with_a_backlog_gives_way_to_other_work_after_its_time(memory, monkeypatch):
    monkeypatch.setattr(periodic_work, "IMPORT_INTERVAL_SECONDS", 0)
    memory.failed += [build_failure(number) for number in range(3)]

    runs = job_runner.start_due_jobs(everything=True)

    assert len(memory.failed) == 2
    assert runs["check alerts"].result().outcome is job_runner.Outcome.SUCCEEDED
    assert list_searchable_sources() == {"memory"}


@pytest.mark.parametrize("storm_before", [0, 5, 10])
def test_letter_of_another_source_is_indexed_ahead_of_a_backlog(memory, monkeypatch, storm_before):
    monkeypatch.setattr(search_index, "BATCH_SIZE", 4)
    storm = [build_failure(number) for number in range(10)]
    store_messages(memory, storm[:storm_before])
    store_messages(MemoryConnector("quiet"), [build_failure(10)])
    store_messages(memory, storm[storm_before:])
    monkeypatch.setattr(search_index, "time", Clock(search_index.get_current_entries().exists))

    search_index.update_index(1)

    assert list_searchable_sources() == {"memory", "quiet"}
    assert search_index.has_stale_rows()


def build_errors(names):
    trace = "\tat shop.Listener.run(Listener.java:1)"
    return [
        build_message(identity=name, failure=Failure(message=f"shop.{name}Error: no", trace=trace)) for name in names
    ]


@pytest.fixture(params=[0, 4, 8], ids="{} before".format)
def quiet_group(request, memory, monkeypatch):
    """The only group of one source, which arrives among eight of another. One pass describes or checks two."""
    monkeypatch.setattr(rollup, "DESCRIBE_BATCH_SIZE", 2)
    monkeypatch.setattr(refingerprint, "CHECK_BATCH_SIZE", 2)
    monkeypatch.setattr(refingerprint, "BATCH_SIZE", 2)
    storm = build_errors("ABCDEFGH")
    batches = [(memory, storm[: request.param]), (MemoryConnector("quiet"), build_errors(["Quiet"]))]
    for connector, messages in [*batches, (memory, storm[request.param :])]:
        store_messages(connector, messages)
        fetch_value("SELECT deadletters_roll_up_groups(1000, 0)")
    return FailureGroup.objects.get(sample_line__contains="Quiet")


def test_group_of_another_source_gets_its_title_ahead_of_a_backlog(quiet_group):
    rollup.describe_new_groups()

    assert "QuietError" in FailureGroup.objects.exclude(title="").values_list("title", flat=True)
    assert FailureGroup.objects.filter(title="").count() == 7


@pytest.mark.parametrize("is_indexed", [False, True])
def test_group_of_another_source_gets_its_title_when_time_is_short(quiet_group, monkeypatch, is_indexed):
    monkeypatch.setattr(rollup, "DESCRIBE_BATCH_SIZE", 9)
    monkeypatch.setattr(rollup, "DESCRIBE_SECONDS", 0)
    monkeypatch.setattr(rollup, "find_newest_work", lambda query, limit: [quiet_group.pk])
    if is_indexed:
        search_index.update_index()
        FailureGroup.objects.update(title="")

    assert rollup.describe_new_groups() == 1
    assert FailureGroup.objects.exclude(title="").get() == quiet_group


def test_group_of_another_source_is_checked_for_its_policy_ahead_of_a_backlog(quiet_group):
    refingerprint.check_new_fingerprints()

    assert quiet_group.fingerprints.get().site is not None
    assert refingerprint.select_unchecked().exists()


@pytest.fixture
def alert_rules(settings):
    settings.DEADLETTERS = settings.DEADLETTERS | {
        "BASE_URL": "https://shop.example",
        "ALERT_CHANNELS": {"default": "json://127.0.0.1:9"},
    }
    check_alerts()


def test_new_incident_is_announced_ahead_of_more_open_ones_than_a_check_reads(memory, alert_rules, monkeypatch):
    store_messages(memory, build_errors("ABCD"))
    refingerprint.update_groups()
    check_alerts()
    monkeypatch.setattr(check, "MAX_FINDINGS", 1)

    store_messages(MemoryConnector("quiet"), build_errors(["Quiet"]))
    refingerprint.update_groups()

    (notification,) = check_alerts()
    assert "QuietError" in notification.title


@pytest.mark.parametrize("storm_before", [4, 8])
def test_incident_of_another_source_is_announced_ahead_of_a_backlog(memory, alert_rules, monkeypatch, storm_before):
    storm = build_errors("ABCDEFGH")
    store_messages(memory, storm[:storm_before])
    store_messages(MemoryConnector("quiet"), build_errors(["Quiet"]))
    store_messages(memory, storm[storm_before:])
    refingerprint.update_groups()
    announced = Incident.objects.filter(announced_size__gt=0)
    monkeypatch.setattr(check, "BACKLOG_INCIDENTS", 5)
    read_incident = Mock(wraps=check.read_incident)
    monkeypatch.setattr(check, "read_incident", read_incident)
    monkeypatch.setattr(check, "time", Clock(lambda: read_incident.call_count >= 4))

    check_alerts()

    groups = FailureGroup.objects.filter(fingerprints__fingerprint__in=announced.values("fingerprint"))
    assert len(groups) == 4
    assert {"QuietError", "AError"} <= {group.title for group in groups}  # The oldest of the backlog gets its turn too.


class Clock:
    """A monotonic clock that jumps by a day once a condition holds."""

    def __init__(self, is_late):
        self.is_late = is_late

    def monotonic(self):
        return 86_400 if self.is_late() else 0


@pytest.mark.parametrize(("cap", "count"), [(3, "3"), (2, "2+")])
def test_search_says_how_many_of_the_selected_letters_it_lacks(memory, monkeypatch, cap, count):
    monkeypatch.setattr(listing, "COUNT_CAP", cap)
    store_messages(memory, [build_failure(number) for number in range(3)])
    store_messages(MemoryConnector("quiet"), [build_failure(3)])

    page = pages.get_page(LetterFilter(q="order", source="memory"), now=timezone.now())

    assert page.skipped_messages["index"].split()[0] == count
