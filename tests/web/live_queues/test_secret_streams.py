"""A value that is masked in a message is also masked in the name of its stream."""

import json
from uuid import uuid4

import pytest
from django.urls import reverse

from deadletters.connectors.importing.storage import store_messages
from deadletters.groups.refingerprint import update_groups
from deadletters.letters import services
from deadletters.letters.search_index import update_index
from deadletters.letters.services.edit import get_draft
from deadletters.models import DeadLetter, FailureGroup, LetterSearchEntry
from queues import Subject, Terminal, attribute, handles, send
from queues.masking.text import MASK
from queues.models import InboxMessage, Stream
from tests.support import shell
from tests.support.api import APIClient
from tests.support.connectors import build_message, configure_memory_connector
from tests.support.draining import drain
from tests.support.editing import edit
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

EMAIL = "lena.vogt" + "@shop.example"
SHOWN = f"customer-{MASK}"


@pytest.fixture(autouse=True)
def _mask_addresses(settings):
    settings.QUEUES = {**settings.QUEUES, "MASK_KEYS": ["email"]}


@pytest.fixture
def read(admin_client):
    def read_page(url):
        response = admin_client.get(url, follow=True)
        assert response.status_code == 200, url
        return response.getvalue().decode().replace("\\u2022", "•")

    return read_page


def block_stream(stream=f"customer-{EMAIL}", **fields):
    """Return the letter that blocks a stream, and the message that waits for it."""

    @handles("test.Welcome", after_death="hold")
    def welcome(_message):
        raise attribute(Terminal("no"), Subject("order", "42"))

    for _ in range(2):
        send("test.Welcome", {"email": EMAIL, **fields}, stream=stream)
    drain()
    return DeadLetter.objects.get(), InboxMessage.objects.get()


def list_naming_urls(letter, message):
    return [
        letter.get_absolute_url(),
        get_url("letter_export", letter),
        get_url("message_list", "inbox"),
        f"{get_url('message_list', 'inbox')}?stream={letter.stream_id}",
        get_url("message_detail", "inbox", message),
        get_url("blocked_stream_list"),
        get_url("subject_detail"),
    ]


@pytest.mark.parametrize("is_indexed", [False, True])
def test_stream_name_is_masked_everywhere(read, is_indexed):
    letter, message = block_stream()
    update_groups()
    if is_indexed:
        update_index()

    texts = {url: read(url) for url in list_naming_urls(letter, message)}
    texts["show"] = shell.run("show", letter.pk).out
    texts["show --json"] = str(json.loads(shell.run("show", letter.pk, "--json").out))
    texts["api"] = str(APIClient("Viewers").get(f"letters/{letter.pk}/").json())
    assert [place for place, text in texts.items() if SHOWN not in text] == []

    other_urls = [
        get_url("letter_list"),
        get_url("overview"),
        FailureGroup.objects.get().get_absolute_url(),
        reverse("admin:deadletters_deadletter_change", args=[letter.pk]),
        reverse("admin:queues_inboxmessage_change", args=[message.pk]),
    ]
    texts |= {url: read(url) for url in other_urls}
    texts["index"] = str(list(LetterSearchEntry.objects.values()))
    assert [place for place, text in texts.items() if EMAIL in text] == []


def test_masked_stream_can_be_opened_and_unblocked(read, admin_client):
    letter, message = block_stream()
    assert str(letter.pk) in read(f"{get_url('letter_list')}?stream={letter.stream_id}")
    assert str(message.pk) in read(f"{get_url('message_list', 'inbox')}?stream={letter.stream_id}")
    form = {"queue": "wh_inbox", "stream": letter.stream_id, "letter": letter.pk}

    question = admin_client.post(get_url("stream_unblock"), form).text
    admin_client.post(get_url("stream_unblock"), {**form, "confirmed": "on"})

    assert SHOWN in question
    assert EMAIL not in question
    assert not Stream.objects.exclude(held_by=None).exists()


def test_recovery_keeps_the_real_name_and_an_edit_does_not_uncover_it(read, admin_user):
    letter, _message = block_stream()
    draft = json.loads(get_draft(dead_letter_id=letter.pk, user=admin_user).text)
    edit(letter, json.dumps({**draft, "email": "other@shop.example"}), admin_user)

    services.recover(dead_letter_id=letter.pk, user=admin_user)

    recovery = InboxMessage.objects.get(dead_letter_id=letter.pk)
    assert json.loads(recovery.metadata)["stream"] == f"customer-{EMAIL}"
    assert [url for url in list_naming_urls(letter, recovery) if EMAIL in read(url)] == []


def test_list_masks_the_name_also_for_a_message_that_lacks_the_value(read):
    block_stream()
    send("test.Welcome", {}, stream=f"customer-{EMAIL}")

    assert EMAIL not in read(get_url("message_list", "inbox"))


@pytest.mark.parametrize(
    ("stream", "fields"), [("order-7001", {}), ("customer-104277", {"id": 104277, "auth": {"id": 104277}})]
)
def test_name_without_a_hidden_value_is_shown(read, stream, fields):
    urls = list_naming_urls(*block_stream(stream, **fields))

    assert [url for url in urls if stream not in read(url)] == []


@pytest.mark.parametrize("is_indexed", [False, True])
def test_name_is_masked_if_the_payload_is_too_large_to_examine(read, is_indexed):
    urls = list_naming_urls(*block_stream(a=list(range(60_000))))
    if is_indexed:
        update_index()

    assert [url for url in urls if EMAIL in read(url)] == []


def test_large_letter_without_secrets_keeps_its_name_in_lists(read):
    block_stream("order-7001", email=None, rows=[uuid4().hex for _ in range(2_000)])
    update_index()

    assert "order-7001" in read(get_url("blocked_stream_list"))


@pytest.mark.parametrize("name", ["key", "MessageGroupId"])
def test_key_by_which_a_broker_orders_messages_is_masked(read, settings, name):
    message = build_message(body=json.dumps({"email": EMAIL}).encode(), properties={name: f"customer-{EMAIL}"})
    (stored,) = store_messages(configure_memory_connector(settings), [message])

    for view in ("letter_detail", "letter_export"):
        text = read(get_url(view, stored.dead_letter_id))
        assert SHOWN in text
        assert EMAIL not in text


def test_number_of_a_masked_kafka_key_is_masked(read, settings):
    key = "a@b.test"
    number = int.from_bytes(key.encode())
    message = build_message(body=json.dumps({"email": key}).encode(), properties={"key": key, "key_number": number})
    (stored,) = store_messages(configure_memory_connector(settings), [message])

    assert str(number) not in read(get_url("letter_export", stored.dead_letter_id))
