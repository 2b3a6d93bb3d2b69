"""A Celery queue without a worker is reported once, and resolved only on evidence."""

from datetime import timedelta
from secrets import token_hex

import pytest
from django.db.models.functions import Now

from deadletters.common.scheduled_runs import CAPABILITY
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.models import CeleryQueue, QueueProblem, RemoteSource, SourceWorker
from tests.support.admin_rows import admin_url
from tests.support.celery_queues import add_samples, add_worker
from tests.support.html import get_form_data, get_invalid_fields
from tests.support.schedules import CAPTURE, record_success, sends, start_beat

RULE = str(AlertKind.NO_WORKER.label)


@pytest.fixture(autouse=True)
def workers(timeline, settings):
    """A live worker of the project's own source, and one of the service `billing`."""
    settings.DEADLETTERS = settings.DEADLETTERS | {"CONNECTORS": CAPTURE}
    add_worker("celery", "celery")
    add_worker("billing", "celery")
    SourceWorker.objects.update(checks=[CAPABILITY])


def measure(timeline, lengths, source="billing", names=("mail",), step=1):
    """Store a length for each step, and check the rules. None stands for a probe that the broker has refused."""
    for length in lengths:
        timeline.wait(step)
        SourceWorker.objects.filter(is_stopped=False).update(last_seen_at=Now())
        for name in names:
            if length is None:
                CeleryQueue.objects.filter(name=name).update(problem=QueueProblem.REFUSED)
            else:
                add_samples(source, name, [length])
        timeline.check()


def report(timeline, source="billing", names=("mail",)):
    """Check the rules once the queues have had 500 tasks and no worker for five minutes."""
    for name in names:
        add_samples(source, name, [500] * 6)
    timeline.check()


def list_alerts(timeline, rule=RULE, channel="default"):
    return [each for _minute, each in timeline.sent[channel] if f"Rule: {rule}" in each.body]


def list_successes(timeline):
    return [alert.is_success for alert in list_alerts(timeline)]


def test_queue_is_reported_once_without_paging_and_resolved_by_a_worker(timeline):
    add_samples("billing", "mail", [500] * 5)
    timeline.check()
    assert list_alerts(timeline) == []

    measure(timeline, [500, 520])
    (alert,) = list_alerts(timeline)
    assert "“mail” of billing" in alert.title
    assert "500 tasks" in alert.body
    assert alert.link == "https://shop.example/queues/"

    add_worker("billing", "mail")
    measure(timeline, [520, 400])
    assert list_successes(timeline) == [False, True]
    assert timeline.sent["pager"] == []


@pytest.mark.slow
def test_queue_that_is_stuck_again_is_reported_again(timeline):
    report(timeline)

    measure(timeline, [0, *[3] * 6])

    assert list_successes(timeline) == [False, True, False]


@pytest.mark.slow
def test_refusal_neither_resolves_nor_repeats_the_alert(timeline):
    report(timeline)

    measure(timeline, [None] * 2, step=30)
    measure(timeline, [500] * 6)

    assert list_successes(timeline) == [False]


def test_loss_of_the_last_worker_does_not_resolve_the_alert(timeline):
    report(timeline)

    SourceWorker.objects.update(is_stopped=True)
    timeline.wait(60)
    timeline.check()

    assert list_successes(timeline) == [False]


@pytest.mark.slow
def test_slow_worker_without_capture_causes_one_alert_until_it_keeps_the_queue_moving(timeline):
    report(timeline)

    measure(timeline, [499] * 4 + [498] * 4, step=2)
    assert list_successes(timeline) == [False]

    measure(timeline, range(497, 491, -1), step=3)
    assert list_successes(timeline) == [False, True]


def test_queue_that_still_has_tasks_is_not_resolved_after_a_week(timeline):
    report(timeline)
    CeleryQueue.objects.update(covered_at=Now() - timedelta(days=8))

    measure(timeline, [500])

    assert list_successes(timeline) == [False]


def test_deleting_the_source_resolves_its_page(timeline):
    AlertRule.objects.create(name=RULE, kind=AlertKind.NO_WORKER, channel="pager")
    report(timeline)

    RemoteSource.objects.all().delete()
    timeline.check()

    (page,) = timeline.list_opened_pages()
    assert page.resolved_at is not None


def test_many_queues_share_a_notification(timeline):
    report(timeline, names=[f"mail-{number}" for number in range(20)])

    (alert,) = list_alerts(timeline)
    assert "20 Celery queues" in alert.title


def test_rule_for_another_source_reports_nothing(timeline):
    AlertRule.objects.update(source="celery")

    report(timeline)

    assert list_alerts(timeline) == []


def test_name_of_a_queue_is_masked_and_cannot_forge_a_line(timeline):
    secret = token_hex()

    report(timeline, names=[f"a:b\nResolved password={secret}"])
    CeleryQueue.objects.all().delete()
    timeline.check()

    assert list_successes(timeline) == [False, True]
    for alert in list_alerts(timeline):
        assert secret not in alert.title + alert.body
        assert "\nResolved" not in alert.title + alert.body


def test_missed_schedule_shares_the_notification_of_its_queue_on_the_same_channel(timeline):
    AlertRule.objects.create(name="Schedule missed", kind=AlertKind.SCHEDULE_MISSED, channel="pager")
    start_beat({"digest": sends(options={"queue": "mail"}), "carts": sends("carts.Other", options={"queue": "celery"})})

    report(timeline, "celery")
    measure(timeline, [500] * 4, "celery", step=60)

    (alert,) = list_alerts(timeline)
    assert "“digest”" in alert.body
    assert "“carts”" not in alert.body
    (missed,) = list_alerts(timeline, "Schedule missed")
    assert "“carts”" in missed.title
    (page,) = list_alerts(timeline, "Schedule missed", "pager")
    assert "2 schedules" in page.title


@pytest.mark.slow
def test_schedule_that_stays_missed_after_the_worker_has_returned_is_reported(timeline):
    start_beat({"digest": sends(options={"queue": "mail"})})
    report(timeline, "celery")
    measure(timeline, [500] * 4, "celery", step=60)

    add_worker("celery", "mail")
    measure(timeline, [0], "celery")
    assert list_alerts(timeline, "Schedule missed") == []

    measure(timeline, [0], "celery", step=61)
    assert len(list_alerts(timeline, "Schedule missed")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("change", [None, "worker", "success", "new entry"])
def test_queue_that_is_not_measured_stands_only_for_the_schedules_that_it_still_holds_up(timeline, change):
    item = sends(options={"queue": "mail"})
    start_beat({"digest": item})
    report(timeline, "celery")
    measure(timeline, [500, None], "celery")

    match change:
        case "worker":
            add_worker("celery", "mail")
            SourceWorker.objects.update(checks=[CAPABILITY])
        case "success":
            record_success("digest")
        case "new entry":
            start_beat({"digest": item, "invoices": item})
    measure(timeline, [None] * 4, "celery", step=60)

    name = "“invoices”" if change == "new entry" else "“digest”"
    assert [name in alert.title for alert in list_alerts(timeline, "Schedule missed")] == [True] * bool(change)


@pytest.mark.slow
def test_queue_of_the_same_name_in_another_service_hides_no_missed_schedule(timeline):
    start_beat({"digest": sends(options={"queue": "mail"})})

    report(timeline)
    measure(timeline, [500] * 4, step=60)

    assert "digest" not in list_alerts(timeline)[0].body
    assert len(list_alerts(timeline, "Schedule missed")) == 1


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("name", "lengths", "fields", "is_listed"),
    [
        ("celery", range(200, 510, 10), {}, True),
        ("celery", range(200, 510, 10), {"source": "celery"}, False),
        ("celery", range(200, 510, 10), {"message_type": "shop."}, False),
        ("celery", [500] * 70, {}, False),
        ("mail", [500] * 70, {}, True),
        ("mail", [500] * 10, {}, False),
    ],
    ids=["falling behind", "other source", "some tasks", "steady", "no worker for an hour", "no worker just now"],
)
def test_summary_lists_a_queue_that_does_not_keep_up(timeline, name, lengths, fields, is_listed):
    AlertRule.objects.filter(kind=AlertKind.SUMMARY).update(is_enabled=True, **fields)
    add_samples("billing", name, lengths)

    timeline.check()

    assert [f"“{name}” of billing" in summary.body for _minute, summary in timeline.summaries] == [True] * is_listed
    assert len(list_alerts(timeline)) == (name == "mail")


def test_rule_cannot_be_limited_to_a_built_in_queue(admin_client):
    url = admin_url(AlertRule, "change", AlertRule.objects.get(kind=AlertKind.NO_WORKER).pk)

    response = admin_client.post(url, get_form_data(admin_client.get(url), "#alertrule_form") | {"source": "wh_inbox"})

    assert get_invalid_fields(response) == {"source"}
