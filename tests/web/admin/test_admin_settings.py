"""Editing policies, pauses, legal holds and Celery beat schedules in the admin."""

import pytest
from django.core.management import call_command
from django.urls import reverse
from django_celery_beat.models import IntervalSchedule, PeriodicTask

from deadletters.audit import log
from deadletters.lifecycle.policies import apply
from deadletters.models import LegalHold, OperatorAction, PolicyUpdateJob, RecoveryPolicy, RemoteSource
from queues.models import SourcePause
from tests.support.admin_rows import admin_url
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import MemoryConnector
from tests.support.factories import NOON, create_letter, create_user
from tests.support.html import get_text, select, select_one
from tests.support.scheduling import create_grouped_letter, refreshed

pytestmark = pytest.mark.django_db


@pytest.fixture
def staff_client(signed_in):
    return signed_in(create_user("lea", "Leads", is_staff=True))


def last_action():
    return OperatorAction.objects.latest("id")


def test_policy_change_is_audited(staff_client):
    policy = RecoveryPolicy.objects.create(name="ours", cause="imported", failure_reason=8, max_recoveries=1)
    form = staff_client.get(admin_url(RecoveryPolicy, "change", policy.pk)).context["adminform"].form

    values = {name: "" if value is None else value for name, value in form.initial.items()}
    response = staff_client.post(
        admin_url(RecoveryPolicy, "change", policy.pk), {**values, "max_recoveries": 4, "cooldown_seconds": 90}
    )

    assert response.status_code == 302
    policy.refresh_from_db()
    assert (policy.max_recoveries, policy.cooldown_seconds) == (4, 90)
    action = last_action()
    assert (action.actor, action.action) == ("lea", "policy_changed")
    assert (action.before["max_recoveries"], action.after["max_recoveries"]) == (1, 4)


def test_policy_form_shows_units_and_choices(staff_client):
    content = staff_client.get(admin_url(RecoveryPolicy, "add")).content.decode()

    assert "seconds" in get_text(content, "label[for=id_cooldown_seconds]")
    assert get_text(content, "#id_cooldown_seconds_helptext")
    assert select(content, "#id_cause option[value=worker_lost]")
    assert get_text(content, "#id_failure_reason option[value='8']").lower() == "throttled"


def test_duplicate_policy_is_a_form_error(staff_client):
    policy = RecoveryPolicy.objects.get(cause="imported", failure_reason=None)
    data = {
        "name": "theirs",
        "cause": "imported",
        "max_recoveries": 1,
        "cooldown_seconds": 1,
        "exhausted_action": "hold",
    }

    response = staff_client.post(admin_url(RecoveryPolicy, "add"), data)

    assert response.status_code == 200
    assert response.context["adminform"].form.errors
    assert response.context["adminform"].form.non_field_errors()
    assert RecoveryPolicy.objects.filter(cause="imported").get() == policy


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

    response = staff_client.post(admin_url(SourcePause, "add"), {"source": "wh_inbox", "kind": "source", "value": ""})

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
@pytest.mark.parametrize(
    "model", ["periodictask", "intervalschedule", "crontabschedule", "clockedschedule", "solarschedule"]
)
def test_beat_pages_have_no_inline_code(admin_client, model):
    for page in ("changelist", "add"):
        response = admin_client.get(reverse(f"admin:django_celery_beat_{model}_{page}"))

        assert response.status_code == 200
        assert not select(response, "style, script:not([src], [type='application/json'])")


def test_stale_policy_form_is_rejected(staff_client):
    policy = RecoveryPolicy.objects.create(name="ours", cause="imported", failure_reason=8, max_recoveries=1)
    page = admin_url(RecoveryPolicy, "change", policy.pk)
    form = staff_client.get(page).context["adminform"].form
    values = {
        name: "" if (value := form.get_initial_for_field(form.fields[name], name)) is None else value
        for name in form.fields
    }
    staff_client.post(page, {**values, "max_recoveries": 4})

    response = staff_client.post(page, {**values, "cooldown_seconds": 77})

    assert response.status_code == 200
    assert response.context["adminform"].form.has_error("__all__", "stale")
    policy.refresh_from_db()
    assert (policy.max_recoveries, policy.cooldown_seconds) == (4, 3600)


def get_policy_data(staff_client, policy, **values):
    form = staff_client.get(admin_url(RecoveryPolicy, "change", policy.pk)).context["adminform"].form
    initial = {name: form.get_initial_for_field(form.fields[name], name) for name in form.fields}
    return {name: "" if value is None else value for name, value in initial.items() if value is not False} | values


def get_exhausted_policy():
    return RecoveryPolicy.objects.get(cause="attempts_exhausted", failure_reason=None)


def test_simulation_saves_nothing(staff_client):
    letters = [create_letter(recovery_attempts=n) for n in (0, 0, 1)]
    policy = get_exhausted_policy()

    response = staff_client.post(
        admin_url(RecoveryPolicy, "change", policy.pk),
        get_policy_data(
            staff_client,
            policy,
            max_recoveries=1,
            cooldown_seconds=60,
            exhausted_action="give_up",
            _simulate="Simulate",
        ),
    )

    content = response.content.decode()
    assert response.status_code == 200
    assert response.context["simulation"].as_json()["counts"] == {"due": 2, "given_up": 1}
    assert str(letters[2].pk) in content
    assert select_one(content, "#id_cooldown_seconds")["value"] == "60"
    assert not select(content, ".errornote")
    policy.refresh_from_db()
    assert (policy.cooldown_seconds, policy.exhausted_action) == (3600, "hold")
    assert not OperatorAction.objects.exists()
    assert not PolicyUpdateJob.objects.exists()


def test_invalid_policy_is_not_simulated(staff_client):
    policy = get_exhausted_policy()

    response = staff_client.post(
        admin_url(RecoveryPolicy, "change", policy.pk),
        get_policy_data(staff_client, policy, max_recoveries=-1, _simulate="Simulate"),
    )

    assert response.context["adminform"].form.errors
    assert response.context["adminform"].form.simulation is None


def test_saving_policy_updates_existing_letters(staff_client):
    exhausted, retryable = create_grouped_letter(recovery_attempts=1), create_grouped_letter()
    policy = get_exhausted_policy()

    staff_client.post(
        admin_url(RecoveryPolicy, "change", policy.pk),
        get_policy_data(staff_client, policy, exhausted_action="give_up"),
    )

    action = last_action()
    assert (action.before["exhausted_action"], action.after["exhausted_action"]) == ("hold", "give_up")
    assert action.after["letters"] == {"counts": {"due": 1, "given_up": 1}, "complete": True}
    apply.process_updates(seconds=AMPLE_SECONDS)
    exhausted.refresh_from_db()
    retryable.refresh_from_db()
    assert (exhausted.recovery_status, retryable.recovery_status) == (4, 0)
    assert retryable.next_recovery_at is not None


def test_renaming_policy_affects_no_letters(staff_client):
    create_letter()
    policy = get_exhausted_policy()

    staff_client.post(
        admin_url(RecoveryPolicy, "change", policy.pk), get_policy_data(staff_client, policy, name="other")
    )

    assert last_action().after["letters"] == {"counts": {}, "complete": True}
    assert not PolicyUpdateJob.objects.exists()


def test_policy_deletion_is_simulated_and_applied(staff_client):
    letter = create_letter(next_recovery_at=NOON)
    policy = get_exhausted_policy()

    confirmation = staff_client.get(admin_url(RecoveryPolicy, "delete", policy.pk))
    staff_client.post(admin_url(RecoveryPolicy, "delete", policy.pk), {"post": "yes"})

    assert confirmation.context["simulation"].as_json()["counts"] == last_action().after["letters"]["counts"]
    assert last_action().after["letters"]["counts"] == {"manual": 1}
    apply.process_updates(seconds=AMPLE_SECONDS)
    letter.refresh_from_db()
    assert letter.next_recovery_at is None


def test_new_policy_can_be_simulated(staff_client):
    create_letter(failure_reason=8)
    create_letter(failure_reason=99)
    RecoveryPolicy.objects.filter(failure_reason=8).delete()
    data = {
        "name": "ours",
        "cause": "attempts_exhausted",
        "failure_reason": 8,
        "max_recoveries": 0,
        "cooldown_seconds": 0,
    }

    response = staff_client.post(
        admin_url(RecoveryPolicy, "add"),
        {**data, "is_automatic": "on", "exhausted_action": "hold", "_simulate": "Simulate"},
    )

    assert response.context["simulation"].as_json()["counts"] == {"held": 1}
    assert not RecoveryPolicy.objects.filter(failure_reason=8).exists()


NEW_POLICY = {"name": "ours", "max_recoveries": 3, "cooldown_seconds": 60, "exhausted_action": "hold"}


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("values", "field", "code"),
    [
        ({"source": "shpo"}, "source", "invalid_choice"),
        ({"source": "broker"}, "source", "invalid_choice"),
        ({"message_type": "mail.*", "is_automatic": "on"}, "cause", "required"),
        ({"message_type": "*"}, "cause", "required"),
        ({"source": "shop", "cause": "attempts_exhausted"}, "cause", "no_match"),
        ({"source": "wh_inbox", "cause": "imported"}, "cause", "no_match"),
        ({"message_type": " billing.** "}, "__all__", "unique_together"),
        ({"message_type": "a" * 501}, "message_type", "max_length"),
        ({"message_type": "a\0"}, "message_type", "null_characters_not_allowed"),
    ],
)
def test_invalid_scope_is_rejected(staff_client, values, field, code):
    RemoteSource.objects.create(name="shop")
    RecoveryPolicy.objects.create(name="never", message_type="billing.*", is_automatic=False)

    form = staff_client.post(admin_url(RecoveryPolicy, "add"), NEW_POLICY | values).context["adminform"].form

    assert [(name, error.code) for name, errors in form.errors.as_data().items() for error in errors] == [(field, code)]


def test_opting_in_schedules_the_existing_letters_of_a_source(staff_client):
    RemoteSource.objects.create(name="shop")
    letters = [MemoryConnector(source).add(identity=source, type="mail.send") for source in ("shop", "crm")]
    scope = {"source": "shop", "message_type": "mail.*", "cause": "imported"}

    staff_client.post(admin_url(RecoveryPolicy, "add"), {**NEW_POLICY, **scope, "is_automatic": "on"})
    apply.process_updates(seconds=AMPLE_SECONDS)

    assert scope.items() <= last_action().after.items()
    assert last_action().after["letters"]["counts"] == {"later": 1}
    assert [bool(refreshed(letter).next_recovery_at) for letter in letters] == [True, False]


def test_policy_of_a_removed_source_can_be_edited(staff_client):
    policy = RecoveryPolicy.objects.create(name="ours", source="retired", is_automatic=False)

    data = get_policy_data(staff_client, policy, name="theirs")

    assert staff_client.post(admin_url(RecoveryPolicy, "change", policy.pk), data).status_code == 302


def test_policy_pages_have_no_inline_code(staff_client):
    policy = get_exhausted_policy()
    pages = [
        staff_client.get(admin_url(RecoveryPolicy, "delete", policy.pk)),
        staff_client.post(
            admin_url(RecoveryPolicy, "change", policy.pk), get_policy_data(staff_client, policy, _simulate="Simulate")
        ),
    ]

    for page in pages:
        assert not select(page, "style, [style], script:not([src])")
