"""Editing pauses, legal holds and Celery beat schedules in the admin."""

import pytest
from django.apps.registry import Apps
from django.core.management import call_command
from django.urls import reverse
from django_celery_beat.models import IntervalSchedule, PeriodicTask

from deadletters.audit import log
from deadletters.contrib.alerts.models import AlertRule
from deadletters.models import LegalHold, OperatorAction
from queues.models import SourcePause
from tests.support.admin_rows import admin_url
from tests.support.factories import create_letter, create_user
from tests.support.html import get_form_data, get_text, select

pytestmark = pytest.mark.django_db


@pytest.fixture
def staff_client(signed_in):
    return signed_in(create_user("lea", "Leads", is_staff=True))


def last_action():
    return OperatorAction.objects.latest("id")


def test_pause_and_resume_are_audited(staff_client):
    data = {"source": "wh_inbox", "kind": "type", "value": "shop.PlaceOrder", "reason": "the bank is down"}
    data |= {"paused_by": "somebody else"}
    assert staff_client.post(admin_url(SourcePause, "add"), data).status_code == 302

    pause = SourcePause.objects.get()
    assert (pause.paused_by, pause.value) == ("lea", "shop.PlaceOrder")
    assert (last_action().action, last_action().after["reason"]) == ("pause", "the bank is down")

    assert staff_client.post(admin_url(SourcePause, "delete", pause.pk), {"post": "yes"}).status_code == 302
    assert not SourcePause.objects.exists()
    assert (last_action().action, last_action().before["paused_by"]) == ("resume", "lea")


@pytest.mark.parametrize(("kind", "value"), [("source", "shop.PlaceOrder"), ("type", ""), ("type", " ")])
def test_pause_value_must_match_kind(staff_client, kind, value):
    response = staff_client.post(admin_url(SourcePause, "add"), {"source": "wh_inbox", "kind": kind, "value": value})

    assert response.status_code == 200
    assert "value" in response.context["adminform"].form.errors
    assert not OperatorAction.objects.exists()


def test_only_pause_expiry_and_reason_are_editable(staff_client):
    pause = SourcePause.objects.create(source="wh_inbox", kind="source", paused_by="olga")
    data = {"source": "wh_outbox", "reason": "longer", "until_0": "2999-01-01", "until_1": "12:00:00"}
    assert staff_client.post(admin_url(SourcePause, "change", pause.pk), data).status_code == 302

    pause.refresh_from_db()
    assert (pause.source, pause.reason, pause.until.year) == ("wh_inbox", "longer", 2999)
    assert (last_action().action, last_action().before["reason"]) == ("change_pause", "")
    past = {**data, "until_0": "2001-01-01"}
    response = staff_client.post(admin_url(SourcePause, "change", pause.pk), past)
    assert "until" in response.context["adminform"].form.errors


def test_duplicate_pause_is_a_form_error(staff_client):
    SourcePause.objects.create(source="wh_inbox", kind="source", paused_by="olga")
    url, data = admin_url(SourcePause, "add"), {"source": "wh_inbox", "kind": "source", "value": ""}
    assert staff_client.post(url, data).status_code == 302  # Another user's pause is no duplicate.

    response = staff_client.post(url, data)

    assert response.status_code == 200
    assert response.context["adminform"].form.errors


def test_bulk_delete_audits_each_pause(staff_client):
    pauses = [SourcePause.objects.create(source=s, kind="source", paused_by="x") for s in ("wh_inbox", "wh_outbox")]

    staff_client.post(
        admin_url(SourcePause, "changelist"),
        {"action": "delete_selected", "_selected_action": [pause.pk for pause in pauses], "post": "yes"},
    )

    assert not SourcePause.objects.exists()
    assert OperatorAction.objects.filter(action="resume").count() == 2


def test_legal_hold_records_who_placed_and_lifted_it(staff_client):
    letter = create_letter()
    data = {"dead_letter_id": letter.pk, "reason": "the auditors", "placed_by": "somebody else"}
    assert staff_client.post(admin_url(LegalHold, "add"), data).status_code == 302

    hold = LegalHold.objects.get()
    assert (hold.placed_by, hold.lifted_at) == ("lea", None)
    assert (last_action().action, last_action().dead_letter_id) == ("legal_hold_added", letter.pk)

    assert (
        staff_client.post(admin_url(LegalHold, "change", hold.pk), {"reason": "done", "lift": "on"}).status_code == 302
    )
    hold.refresh_from_db()
    assert hold.lifted_by == "lea"
    assert hold.lifted_at is not None
    assert last_action().action == "legal_hold_changed"
    assert last_action().after["lifted_by"] == "lea"
    assert staff_client.post(admin_url(LegalHold, "change", hold.pk), {"reason": "again"}).status_code == 403


@pytest.mark.parametrize(
    "target",
    [
        {},
        {"subject_type": "order"},
        {"subject_id": "42"},
        {"subject_type": "order", "subject_id": "42", "group_id": "0" * 32},
    ],
    ids=["nothing", "a type alone", "an id alone", "two things"],
)
def test_legal_hold_requires_exactly_one_target(staff_client, target):
    response = staff_client.post(admin_url(LegalHold, "add"), {**target, "reason": "the auditors"})

    assert response.status_code == 200
    form = response.context["adminform"].form
    assert form.has_error("dead_letter_id", "invalid_target")
    assert not form.non_field_errors()
    assert not LegalHold.objects.exists()


def test_change_rolls_back_if_audit_fails(staff_client, monkeypatch):
    def broken(**_):
        raise RuntimeError("no audit")

    monkeypatch.setattr(log, "record", broken)
    with pytest.raises(RuntimeError, match="no audit"):
        staff_client.post(admin_url(SourcePause, "add"), {"source": "wh_inbox", "kind": "source", "value": ""})

    assert not SourcePause.objects.exists()


def test_migrate_preserves_edited_beat_schedule(admin_client):
    call_command("migrate", verbosity=0)
    task = PeriodicTask.objects.filter(interval__isnull=False).earliest("id")
    slower = IntervalSchedule.objects.create(every=77, period="seconds")
    page = reverse("admin:django_celery_beat_periodictask_change", args=[task.pk])
    form = admin_client.get(page).context["adminform"].form
    values = {name: "" if value is None else value for name, value in form.initial.items()}
    for name in ("start_time", "expires", "last_run_at"):
        values.pop(name, None)

    response = admin_client.post(page, {**values, "interval": slower.pk, "enabled": ""})
    call_command("migrate", verbosity=0)

    assert response.status_code == 302
    task.refresh_from_db()
    assert (task.interval, task.enabled) == (slower, False)
    assert PeriodicTask.objects.filter(name=task.name).count() == 1


@pytest.mark.sweep
@pytest.mark.parametrize("model", ["periodictask", "intervalschedule", "crontabschedule"])
def test_beat_pages_have_no_inline_code(admin_client, model):
    for page in ("changelist", "add"):
        response = admin_client.get(reverse(f"admin:django_celery_beat_{model}_{page}"))

        assert response.status_code == 200
        assert not select(response, "style, script:not([src], [type='application/json'])")


@pytest.mark.parametrize("is_standalone", [True, False])
def test_alert_rule_without_a_channel_says_how_to_define_one_in_this_set_up(
    staff_client, settings, monkeypatch, is_standalone
):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "ALERT_CHANNELS": {}}
    if not is_standalone:
        monkeypatch.setattr("deadletters.contrib.alerts.admin.apps", Apps(()), raising=False)

    notice = get_text(staff_client.get(admin_url(AlertRule, "add")), "#no-channels")

    assert ("DEADLETTERS_ALERT_URL" in notice) is is_standalone
    assert ('DEADLETTERS["ALERT_CHANNELS"]' in notice) is not is_standalone


def test_rule_whose_channel_is_gone_can_be_disabled(staff_client):
    url = admin_url(AlertRule, "change", AlertRule.objects.create(name="Old", channel="gone").pk)
    data = get_form_data(staff_client.get(url), "#alertrule_form")
    del data["is_enabled"]

    staff_client.post(url, data)

    assert not AlertRule.objects.get(channel="gone").is_enabled
