"""The list of a typed payload's unset fields follows its message on every path, and ends with an edit."""

import json
import random
import secrets

import pytest
from celery import current_app
from django.core import checks
from django.core.exceptions import ValidationError
from django.urls import reverse
from django_celery_beat.models import IntervalSchedule, PeriodicTask
from pydantic import BaseModel, create_model, field_validator

from deadletters.letters.services.edit import get_draft
from deadletters.models import DeadLetter
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from queues import InvalidMessage, MessageType, handles, on_dead_letter, publish, send, testing
from queues.core.registry import registry
from queues.core.sources import OUTBOX
from queues.models import InboxMessage, OutboxMessage
from queues.receiving import store_batch
from queues.transports import cloudevents
from queues.transports.inbox import InboxTransport
from queues.transports.incoming import IncomingMessage
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import configure_memory_connector, recover_and_drain
from tests.support.draining import drain
from tests.support.editing import edit, restore
from tests.support.html import get_form_data, select
from tests.support.runs import ALL_LETTERS, run_to_completion, start_run
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

NAME = "test.N"


class OldPatch(BaseModel):
    id: int
    phone: str | None = None


class Patch(OldPatch):
    nickname: str | None = None
    password: str | None = None
    token: str | None = None


class Patches(BaseModel):
    patches: list[Patch]


PATCH = Patch(id=7, phone="555-0100")
CHANGES = {"id": 7, "phone": "555-0100"}


def declare(payload_class=Patch):
    """Return a declaration that this process does not register, like that of another build."""
    with registry.temporary():
        return MessageType(NAME, payload_class)


def handle(payload_class=Patch, **options):
    """Register a handler, and return the list of the changes that it saves."""
    saved = []
    register = handles(MessageType(NAME, payload_class), **options)
    register(lambda message: saved.append(message.payload.model_dump(exclude_unset=True)))
    return saved


def fail(payload=PATCH):
    send(declare(type(payload)), payload)
    with registry.temporary():
        handles(NAME, max_attempts=1)(lambda message: 1 / 0)
        drain()
    return DeadLetter.objects.get()


@pytest.mark.parametrize("worker_class", [Patch, OldPatch])
def test_handler_saves_only_the_fields_that_were_set(worker_class):
    send(declare(), PATCH)
    assert json.loads(InboxMessage.objects.get().event_data) == PATCH.model_dump()
    saved = handle(worker_class)

    drain()

    assert saved == [CHANGES]


def test_old_worker_leaves_a_new_field_to_the_new_build(lead):
    send(declare(), Patch(id=7, nickname="Ann"))
    hooked = []
    with registry.temporary():
        saved = handle(OldPatch)
        on_dead_letter(NAME)(lambda letter: hooked.append(letter.payload))
        testing.drain()
    assert saved == []
    assert hooked == [Patch(id=7, nickname="Ann").model_dump()]

    saved = handle()
    run_to_completion(start_run(lead))

    assert saved == [{"id": 7, "nickname": "Ann"}]


@pytest.mark.parametrize("metadata", ["{}", '{"unset": ["nickname"]}', "[]"])
def test_message_without_a_list_is_handled_or_told_how_to_accept_its_field(metadata):
    saved = handle(OldPatch)
    send(NAME, CHANGES)
    send(NAME, CHANGES | {"nickname": None})
    InboxMessage.objects.update(metadata=metadata)

    drain()

    assert saved == [CHANGES]
    assert "nickname" in DeadLetter.objects.get().error_text
    assert 'extra="ignore"' in DeadLetter.objects.get().error_text


def test_messages_that_differ_only_in_their_unset_fields_do_not_coalesce():
    for patch in (PATCH, PATCH, Patch(**CHANGES, nickname=None)):
        send(declare(), patch, stream="user-7")
    saved = handle(coalesce=True)

    drain()

    assert saved == [CHANGES, CHANGES | {"nickname": None}]


def test_edit_clears_the_list(lead):
    edit(fail(), '{"id": 7, "nickname": "Ann"}', lead)
    saved = handle()

    run_to_completion(start_run(lead))

    assert saved == [{"id": 7, "nickname": "Ann"}]


@pytest.mark.parametrize("has_unset", [True, False])
def test_editor_and_patch_review_warn_that_an_edit_sets_every_field(admin_client, admin_user, has_unset):
    letter = fail(PATCH if has_unset else Patch(**PATCH.model_dump()))
    url = get_url("run_patch", services.prepare(user=admin_user, scope=ALL_LETTERS))
    dispatch_runs(AMPLE_SECONDS)
    patch = json.dumps([{"op": "replace", "path": "/phone", "value": "555-0199"}])

    editor = admin_client.get(get_url("payload_edit", letter))
    data = get_form_data(admin_client.get(url)) | {"patch": patch, "step": "save"}
    review = admin_client.post(url, data, follow=True)

    assert select(review, "#dry-run")
    assert bool(select(editor, "[data-unset-fields]")) is has_unset
    assert bool(select(review, "[data-unset-fields]")) is has_unset


def test_restored_original_has_its_list_again(lead):
    letter = fail()
    saved = handle(OldPatch)
    edit(letter, '{"id": 8}', lead)
    copy = restore(letter, 1, lead)
    restore(letter, 2, lead)
    assert "unset" not in json.loads(DeadLetter.objects.get().metadata)

    restore(letter, copy, lead)
    run_to_completion(start_run(lead))

    assert saved == [CHANGES]


def test_editor_is_told_the_index_of_an_invalid_item(lead):
    letter = fail(Patches(patches=[]))
    handle(Patches)

    with pytest.raises(ValidationError, match=r"patches\[1\]\.id: .*whole number"):
        edit(letter, '{"patches": [{"id": 1}, {"id": "two"}]}', lead)


def test_refusal_quotes_no_key_of_a_masked_value(lead):
    key = secrets.token_hex(8)
    letter = fail(create_model("Login", id=int, password=dict[str, str])(id=1, password={key: "x"}))
    handle(create_model("Login", id=int, password=dict[str, int]))
    text = get_draft(dead_letter_id=letter.pk, user=lead).text.replace('"id": 1', '"id": 2')

    with pytest.raises(ValidationError, match="password") as raised:
        edit(letter, text, lead)

    assert key not in str(raised.value)


def test_replay_of_a_download_has_the_list(admin_client, tmp_path):
    letter = fail()
    response = admin_client.get(reverse("deadletters:letter_export", args=[letter.pk]))
    (tmp_path / "letter.json").write_bytes(response.getvalue())
    saved = handle()

    testing.replay(tmp_path / "letter.json")

    assert saved == [CHANGES]


def test_inbox_route_keeps_the_list(settings):
    settings.QUEUES = {**settings.QUEUES, "ROUTES": {"local": "inbox"}}
    publish(declare(), PATCH, destination="local")
    saved = handle()

    testing.drain()

    assert saved == [CHANGES]


@pytest.fixture(params=["ce-", "ce_"])
def other_service(request, settings, monkeypatch):
    """Pass the body and headers of each published message straight to the receiving side."""

    def deliver(_transport, message):
        headers = cloudevents.build_headers(message, request.param)
        store_batch([IncomingMessage(body=cloudevents.get_body(message), headers=headers)], "users")

    monkeypatch.setattr(InboxTransport, "publish", deliver)
    settings.QUEUES = {**settings.QUEUES, "ROUTES": {"users": "inbox"}}


def test_other_service_gets_the_list_but_no_header_to_pass_on(other_service):
    publish(declare(), PATCH, destination="users")
    publish(NAME, CHANGES, destination="users", headers={"ce-unsetfields": "phone"})
    saved = handle(OldPatch)

    drain(OUTBOX)
    assert not InboxMessage.objects.filter(metadata__icontains="unsetfields").exists()
    drain()

    assert saved == [CHANGES, CHANGES]


Row = create_model("Row", **dict.fromkeys("abcdefgh", (int | None, None)))
Rows = create_model("Rows", rows=list[Row])


def build_rows(count):
    generator = random.Random(1)
    return Rows(rows=[{name: 1 for name in Row.model_fields if generator.random() < 0.5} for _ in range(count)])


def test_published_batch_arrives_with_the_fields_that_each_row_has_set(other_service):
    rows = build_rows(3_900)
    publish(declare(Rows), rows, destination="users")
    saved = handle(Rows)

    drain(OUTBOX)
    drain()

    assert saved == [rows.model_dump(exclude_unset=True)]


def test_publish_refuses_a_list_that_is_too_long_for_a_header():
    with pytest.raises(InvalidMessage, match="Split"):
        publish(declare(Rows), build_rows(4_100), destination="warehouse")

    assert not OutboxMessage.objects.exists()


def test_list_that_is_too_long_for_a_new_route_makes_a_letter_instead_of_a_wrong_value(other_service):
    publish(declare(Rows), build_rows(4_100), destination="users")  # The inbox route has no limit.
    saved = handle(Rows)

    drain(OUTBOX)
    drain()

    assert saved == []
    assert "too long" in DeadLetter.objects.get().error_text


@pytest.mark.parametrize("is_edited", [False, True])
def test_imported_letter_loses_the_list_when_it_is_edited(settings, lead, is_edited):
    memory = configure_memory_connector(settings)
    letter = memory.add(headers={"ce-unsetfields": "nickname"})
    if is_edited:
        edit(letter, '{"nickname": "Ann"}', lead)

    recover_and_drain(letter, lead)

    assert ("ce-unsetfields" in memory.redelivered[0].headers) is not is_edited


class Querying(BaseModel):
    id: int

    @field_validator("id")
    @classmethod
    def check_exists(cls, value):
        if not InboxMessage.objects.exists():
            raise ValueError
        return value


def list_warnings(**options):
    return [message for message in checks.run_checks(**options) if message.id == "queues.W021"]


@pytest.mark.parametrize(
    ("payload_class", "arguments", "count"),
    [
        (Patch, {"kwargs": {"message_type": NAME, "payload": {"id": "seven"}}}, 1),
        (Patch, {"args": [NAME, {"id": 7, "fone": ""}]}, 1),
        (Patch, {"args": [NAME], "kwargs": {"payload": {}}}, 1),
        (Patch, {"args": [NAME, {"id": 7}]}, 0),
        (Patch, {"args": ["test.Undeclared", {}]}, 0),
        (Patch, {"args": [NAME, {}], "task": "shop.sync"}, 0),
        (Patch, {"args": 5}, 0),
        (Querying, {"args": [NAME, {"id": 7}]}, 0),
    ],
)
def test_check_warns_of_a_beat_entry_that_does_not_fit(monkeypatch, payload_class, arguments, count):
    MessageType(NAME, payload_class)
    monkeypatch.setitem(current_app.conf.beat_schedule, "nightly", {"task": "queues.send", "schedule": 60, **arguments})

    warnings = list_warnings()

    assert len(warnings) == count
    assert all("nightly" in warning.msg and not warning.is_serious() for warning in warnings)


def test_database_check_warns_of_a_periodic_task_that_does_not_fit():
    MessageType(NAME, Patch)
    options = {"task": "queues.send", "interval": IntervalSchedule.objects.create(every=1, period="days")}
    PeriodicTask.objects.create(name="wrong", args=json.dumps([NAME, {}]), **options)
    PeriodicTask.objects.create(name="right", args=json.dumps([NAME, CHANGES]), **options)
    PeriodicTask.objects.create(name="off", args=json.dumps([NAME, {}]), enabled=False, **options)
    PeriodicTask.objects.create(name="unreadable", args="[", **options)

    assert list_warnings() == []
    (warning,) = list_warnings(databases=["default"], tags=["database"])
    assert "wrong" in warning.msg
