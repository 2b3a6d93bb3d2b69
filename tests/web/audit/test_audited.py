"""Every address that changes something leaves exactly one operator action, in the same transaction.

The addresses come from the URL table: one that takes a POST and is not in `DONE` fails here.
"""

from uuid import uuid4

import pytest
from django.db import connection
from django.urls import reverse

from deadletters import urls
from deadletters.groups import rollup
from deadletters.letters.queries import detail
from deadletters.models import DeadLetter, FailureGroup, OperatorAction, RecoveryRun, SavedView
from queues import wakeups
from queues.models import Destination, Stream
from tests.support.changes import table_checksums
from tests.support.factories import NOON, create_letter, create_run, create_user
from tests.support.urls import get_url
from tests.web.letters.test_edits import form_of

pytestmark = pytest.mark.django_db

ASKS = {"bulk_confirm"}
"""What takes a POST and only asks: the form may be too long for an address."""

READS = ("letter_list_export", "letter_export", "audit_export")
"""What hands out data and is written down, too."""


@pytest.fixture(autouse=True)
def woken(monkeypatch):
    monkeypatch.setattr(wakeups, "send", lambda wakeup: None)


@pytest.fixture
def root(signed_in):
    return signed_in(create_user("root", is_superuser=True))


def of_letter(name, /, **typed):
    def make(page, letter):
        shown = page.get(reverse("deadletters:letter_detail", args=[letter.pk])).context
        return get_url(name), {"seen": shown["form_seen"], "row_version": letter.row_version, **typed}

    return make


def of_group(name, /, **typed):
    def make(_page, _letter):
        return get_url(name), {"row_version": FailureGroup.objects.get().row_version, **typed}

    return make


def of_message(name, /, **typed):
    return lambda _page, _letter: (get_url(name), {"reason": "it loops", **typed})


def of_version(_page, _letter):
    here = get_url("payload_restore")
    return here, {"reason": "it was right", "row_version": DeadLetter.objects.get().row_version}


def of_edit(page, letter):
    here, typed = get_url("payload_edit"), {"text": '{"city": "Bonn"}', "reason": "the city"}
    previewed = page.post(here, {**form_of(page.get(here)), **typed, "step": "preview"}, follow=True)
    return here, {**form_of(previewed), **typed, "step": "save"}


def of_many(page, letter):
    asked = page.post(
        "/letters/many", {"verb": "hold", "scope": "picked", "letter": [str(letter.pk)]}, follow=True
    ).context
    typed = {"verb": "hold", "scope": "picked", "letter": [str(letter.pk)], "count": "1"}
    return "/letters/many/do", {**typed, "requested_at": asked["requested_at"]}


def of_run(name, /, **typed):
    def make(_page, letter):
        run = RecoveryRun.objects.first() or create_run([letter])
        return get_url(name), {"row_version": run.row_version, "count": "1", **typed}

    return make


def of_moving_run(page, letter):
    page.post(*of_run("run_start", canary="0")(page, letter))
    return get_url("run_action"), {"action": "pause"}


def of_stream(_page, letter):
    stream = uuid4()
    Stream.objects.create(queue="wh_inbox", stream_id=stream, due_at=NOON, held_by=letter.pk)
    return "/queues/streams/let-go", {"queue": "wh_inbox", "stream": str(stream), "letter": str(letter.pk)}


def of_destination(_page, _letter):
    Destination.objects.create(name="bank", state="open", failures=4, opened_at=NOON, retry_at=NOON)
    return "/queues/destinations/try", {"name": "bank"}


def of_view(page, _letter):
    page.post("/letters/views", {"name": "night", "query": "status=open"})
    return f"/letters/views/{SavedView.objects.get().pk}/change", {"name": "day"}


DONE = {
    "letter_recover": of_letter("letter_recover"),
    "letter_add_note": of_letter("letter_add_note", text="called the bank"),
    "letter_triage": of_letter("letter_triage", owner="vera"),
    "letter_set_status": of_letter("letter_set_status", decision="hold", status="0"),
    "letter_row_action": of_letter("letter_row_action", verb="hold", status="0"),
    "letter_reveal": of_letter("letter_reveal", field="bytes", reason="the bank asks"),
    "payload_download": of_letter("payload_download", reason="the bank asks"),
    "payload_edit": of_edit,
    "payload_restore": of_version,
    "letter_purge": of_letter("letter_purge", reason="asked to"),
    "bulk_apply": of_many,
    "group_triage": of_group("group_triage", owner="vera"),
    "group_add_note": of_group("group_add_note", text="called the bank"),
    "group_action": of_group("group_action", action="assign_me"),
    "run_create": lambda _page, letter: ("/runs/prepare", {"scope": "picked", "letter": [str(letter.pk)]}),
    "run_start": of_run("run_start", canary="0"),
    "run_action": of_moving_run,
    "pause_create": lambda _page, _letter: ("/queues/pause", {"what": "inbox", "reason": "deploying"}),
    "pause_delete": of_message("pause_delete"),
    "stream_unblock": of_stream,
    "destination_retry": of_destination,
    "message_run_now": of_message("message_run_now"),
    "message_stop": of_message("message_stop"),
    "message_dead_letter": of_message("message_dead_letter"),
    "saved_view_create": lambda _page, _letter: ("/letters/views", {"name": "night", "query": "status=open"}),
    "saved_view_update": of_view,
}


FILES = {"payload_download", "letter_reveal"}
"""Actions that return data instead of redirecting."""

LEAVES = {"bulk_apply": 2}
"""One for each letter, and one that says what was asked for."""


def allowed(page, pattern):
    """Return the methods that an address takes, by what it says of one that it does not."""
    if pattern.name in ("healthz", "readyz", *READS):
        return ""
    return page.put(get_url(pattern.name)).headers.get("Allow", "")


def test_every_address_that_takes_a_post_is_in_the_table(root):
    posts = {pattern.name for pattern in urls.urlpatterns if "POST" in allowed(root, pattern)}
    assert posts == set(DONE) | ASKS


def made(page, name):
    letter = create_letter()
    rollup.roll_up()
    here = DONE[name](page, letter)
    return here, OperatorAction.objects.count()


@pytest.mark.parametrize("name", DONE)
def test_what_is_done_leaves_exactly_one_action_with_its_person(root, name):
    (here, typed), before = made(root, name)
    was = table_checksums()

    response = root.post(here, typed)
    done = 200 if name in FILES else 302  # a page that answers a form cannot be gone back to
    assert response.status_code == done, response.content.decode()[-3_000:]
    assert OperatorAction.objects.count() == before + LEAVES.get(name, 1)
    assert OperatorAction.objects.latest("id").actor == "root"
    assert name in (*FILES, "letter_recover") or table_checksums() != was


@pytest.mark.parametrize("name", DONE)
def test_what_cannot_be_written_down_is_not_done(root, name):
    (here, typed), _ = made(root, name)
    with connection.cursor() as cursor:
        cursor.execute(
            "CREATE FUNCTION no_audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no audit'; END $$;"
            "CREATE TRIGGER no_audit BEFORE INSERT ON deadletters_operator_actions FOR EACH ROW EXECUTE FUNCTION no_audit()"
        )
    root.raise_request_exception = False
    was = table_checksums()

    assert root.post(here, typed).status_code == 500
    assert table_checksums() == was


@pytest.mark.parametrize("name", READS)
def test_what_is_handed_out_is_written_down(root, name):
    letter = create_letter()
    given = {"letter_list_export": ["csv"], "audit_export": ["csv"]}.get(name, [letter.pk])

    response = root.get(reverse(f"deadletters:{name}", args=given))
    assert response.status_code == 200
    assert OperatorAction.objects.get().actor == "root"


def test_the_database_refuses_to_change_or_remove_an_action(root):
    (here, typed), _ = made(root, "letter_add_note")
    root.post(here, typed)
    assert detail.get_records(DeadLetter.objects.get()).notes

    for statement in (
        "UPDATE deadletters_operator_actions SET reason = 'x'",
        "DELETE FROM deadletters_operator_actions",
    ):
        with pytest.raises(Exception, match="append-only"), connection.cursor() as cursor:
            cursor.execute(f"SAVEPOINT before; {statement}")
        with connection.cursor() as cursor:
            cursor.execute("ROLLBACK TO SAVEPOINT before")
    assert OperatorAction.objects.count() == 1
