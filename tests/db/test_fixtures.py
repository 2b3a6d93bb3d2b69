"""`dumpdata`, `flush` and `loaddata` on a database that has been in use."""

import json

import pytest
from django.contrib.auth.models import Group
from django.contrib.contenttypes.models import ContentType
from django.core.management import CommandError, call_command
from django.db.models import F, Sum

from deadletters.audit.log import Actor, record
from deadletters.contrib.alerts.defaults import create_default_alert_rules
from deadletters.contrib.alerts.models import AlertRule
from deadletters.groups.recount import recount
from deadletters.groups.rollup import roll_up
from deadletters.models import (
    AuditText,
    DeadLetter,
    Note,
    OperatorAction,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryStatus,
    SourceCount,
    SourceLimit,
)
from queues import append_event, projects, send, testing
from queues.models import InboxMessage, PerspectiveSubscription, StoredEvent
from queues.perspectives import subscribe
from queues.routers import list_app_labels
from tests.support.factories import create_letter, create_run, create_user

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

MODELS = (
    AlertRule,
    AuditText,
    DeadLetter,
    InboxMessage,
    Note,
    OperatorAction,
    RecoveryItem,
    RecoveryPolicy,
    StoredEvent,
)


@pytest.fixture(autouse=True)
def letter(handlers, settings):
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"default": "json://127.0.0.1:9"}}
    record(actor=Actor(name="ann"), action="hold", reason="For order 42", after={"owner": "ann"})
    create_default_alert_rules()
    create_user("olga", "Operators")
    projects("totals", "test.Ordered", independent_streams=True)(lambda event: None)
    subscribe()
    for model in (RecoveryPolicy, PerspectiveSubscription):  # As after an upgrade, the IDs differ from new ones.
        for row in model.objects.all():
            model.objects.filter(pk=row.pk).update(id=row.pk + 100)
    letter = create_letter(subjects=[("order", "42")])
    Note.objects.create(dead_letter=letter, author="olga", text="Called the bank")
    create_run([create_letter()])
    roll_up()
    send("shop.Ship", {}, stream="order-42")
    append_event("order-42", "test.Ordered", {})
    return letter


@pytest.fixture
def dump(tmp_path):
    def run(*labels, **options):
        call_command("dumpdata", *labels, output=str(tmp_path / "dump.json"), **options)
        return str(tmp_path / "dump.json")

    return run


def list_keys():
    return {model: set(model.objects.values_list("pk", flat=True)) for model in MODELS}


def assert_counts_are_exact():
    assert recount() == 0
    assert SourceCount.objects.aggregate(n=Sum("n"))["n"] == DeadLetter.objects.count()


@pytest.mark.parametrize(
    "options",
    [
        {"exclude": ["contenttypes", "auth.permission"], "natural_foreign": True},
        {"natural_foreign": True, "natural_primary": True},
    ],
    ids=["foreign", "primary"],
)
def test_dump_can_be_loaded_after_a_flush_and_again(dump, options):
    before, path = list_keys(), dump(**options)
    call_command("flush", interactive=False)

    for _ in range(2):
        call_command("loaddata", path)

        assert list_keys() == before
    assert_counts_are_exact()
    assert Group.objects.get(user__username="olga").name == "Deadletters Operators"
    assert testing.drain().counts == {"success": 1}
    record(actor=Actor(name="ann"), action="release", reason="New entries get new IDs")


def load_group(path, pk, **fields):
    path.write_text(json.dumps([{"model": "auth.group", "pk": pk, "fields": fields}]))
    call_command("loaddata", path)


@pytest.mark.parametrize("fields", [{}, {"permissions": []}])
def test_group_of_the_host_does_not_take_over_a_default_group_with_its_id(tmp_path, fields):
    leads = Group.objects.get(name="Deadletters Leads")
    permissions = set(leads.permissions.all())

    load_group(tmp_path / "groups.json", leads.pk, name="Editors", **fields)

    assert not Group.objects.get(pk=leads.pk, name="Editors").permissions.exists()
    assert set(Group.objects.get(name="Deadletters Leads").permissions.all()) == permissions


def test_group_of_the_host_is_refused_if_the_default_group_with_its_id_is_in_use(tmp_path):
    SourceLimit.objects.create(auth_group_id=Group.objects.get(name="Deadletters Leads").pk)

    for name in ("Deadletters Operators", "Deadletters Leads"):
        with pytest.raises(CommandError, match="--natural-primary"):
            load_group(tmp_path / "groups.json", Group.objects.get(name=name).pk, name="Editors")

    assert not Group.objects.filter(name="Editors").exists()


def test_source_limit_is_refused_if_its_group_may_get_another_id(dump):
    SourceLimit.objects.create(auth_group_id=Group.objects.create(name="Billing").pk, sources=["billing"])
    path = dump(natural_foreign=True, natural_primary=True)
    call_command("flush", interactive=False)

    with pytest.raises(CommandError, match="without `--natural-primary`"):
        call_command("loaddata", path)

    assert not SourceLimit.objects.exists()


def test_source_limit_stays_with_its_group_in_the_documented_dump(dump):
    SourceLimit.objects.create(auth_group_id=Group.objects.create(name="Billing").pk, sources=["billing"])
    path = dump(natural_foreign=True, exclude=["contenttypes", "auth.permission"])
    call_command("flush", interactive=False)

    call_command("loaddata", path)

    assert Group.objects.get(pk=SourceLimit.objects.get().auth_group_id).name == "Billing"


def test_renumbered_content_types_are_refused_with_the_remedy(dump):
    ContentType.objects.create(app_label="shop", model="removed")
    path = dump()
    ContentType.objects.filter(model="removed").update(id=F("id") + 1)

    with pytest.raises(CommandError, match="--natural-foreign"):
        call_command("loaddata", path)


def test_loading_without_a_flush_keeps_the_audit_log_and_counts_newer_rows(dump):
    path, entries = dump(), list(OperatorAction.objects.order_by("pk").values())
    create_letter(error="KeyError: 'total'", subjects=[("order", "42")])
    send("shop.Ship", {})
    roll_up()

    call_command("loaddata", path)

    assert list(OperatorAction.objects.order_by("pk").values()) == entries
    assert_counts_are_exact()


def test_letters_without_their_counts_are_counted(dump):
    path = dump("deadletters.DeadLetter", "queues.InboxMessage")
    call_command("flush", interactive=False)

    call_command("loaddata", path)

    assert_counts_are_exact()


@pytest.mark.parametrize(("old", "new"), [('"actor": "ann"', '"actor": "bob"'), ("For order 42", "For order 43")])
def test_fixture_cannot_rewrite_an_audit_entry(dump, tmp_path, old, new):
    path, entries = dump(), list(OperatorAction.objects.order_by("pk").values())
    (tmp_path / "dump.json").write_text((tmp_path / "dump.json").read_text().replace(old, new))

    with pytest.raises(CommandError, match="flush"):
        call_command("loaddata", path)

    assert list(OperatorAction.objects.order_by("pk").values()) == entries


def test_fixture_cannot_reopen_a_letter(dump, letter):
    path = dump()
    DeadLetter.objects.filter(pk=letter.pk).update(recovery_status=RecoveryStatus.PERMANENTLY_FAILED)

    with pytest.raises(CommandError, match="flush"):
        call_command("loaddata", path)

    call_command("loaddata", path, exclude=list_app_labels())
    assert DeadLetter.objects.get(pk=letter.pk).recovery_status == RecoveryStatus.PERMANENTLY_FAILED
