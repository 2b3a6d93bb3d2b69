"""The page of one dead letter: why it died, what it was about, what happened, and what it holds."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from deadletters.models import DeadLetter, DeadLetterPayload, Note, OperatorAction, RecoveryStatus
from queues.models import DeliveryLogEntry
from tests.support.factories import NOON, create_letter, create_run
from tests.support.html import HTMX

pytestmark = pytest.mark.django_db

TRACE = """shop.errors.Declined: no funds
Traceback (most recent call last):
  File "/srv/venv/lib/python3.11/site-packages/queues/drainer/runs.py", line 9, in run
    handler(message)
  File "/srv/shop/handlers.py", line 41, in charge
    gateway.charge()
shop.errors.Declined: no funds"""


def shown(page, letter):
    response = page.get(reverse("deadletters:letter_detail", args=[letter.pk]))
    assert response.status_code == 200
    return response.content.decode()


def test_it_says_why_with_library_frames_folded(page):
    content = shown(page, create_letter(error=TRACE, cause="terminal"))

    assert "The handler reported a permanent failure." in content
    assert "1 library frame\n" in content
    folded = content.partition('<details class="library">')[2].partition("</details>")[0]
    assert "site-packages" in folded
    assert "/srv/shop/handlers.py" not in folded
    assert "/srv/shop/handlers.py" in content


def test_frames_of_our_own_code_are_open_where_a_setting_says_so(page, settings):
    settings.DEADLETTERS = {"IN_APP_PATHS": ["/srv/venv/lib/python3.11/site-packages/queues/"]}

    assert "library frame" not in shown(page, create_letter(error=TRACE))


def test_what_stands_behind_a_failure_is_a_step_of_its_own(page):
    content = shown(page, create_letter(error=f"{TRACE}\n\nCaused by:\nConnectionError: refused \x1b[31m"))

    trace = content.partition('<div class="trace"')[2].partition("</div>")[0]
    assert "Caused by</p>" in trace
    assert trace.count("shop.errors.Declined: no funds<") == 1
    assert "ConnectionError: refused \\x1b[31m" in trace


def test_no_reason_and_an_empty_reason_look_different(page):
    assert "No error text was recorded." in shown(page, create_letter(error=None))
    assert "The recorded error text is empty." in shown(page, create_letter(error=""))


def test_the_last_reported_error_stands_beside_a_lost_worker(page):
    content = shown(
        page, create_letter(error="exceeded retry limit", cause="worker_lost", last_reported="OSError: disk")
    )

    assert "exceeded retry limit" in content
    assert "Last reported by an earlier run" in content
    assert "OSError: disk" in content


def test_subjects_lead_to_their_pages_with_their_letters(page):
    letter = create_letter(subjects=[("order", "4 2&x=#/é"), ("customer", "7")])

    content = shown(page, letter)
    link = content.partition('<a class="subject" href="')[2].partition('"')[0].replace("&amp;", "&")
    assert [row.letter.pk for row in page.get(link).context["found"].rows] == [letter.pk]
    assert "Unattributed" in shown(page, create_letter())


def test_numbers_are_shown_with_all_their_digits(page):
    numbers = ["12345678901234567890123", "0.1000000000000000055511151231257827", "1.10", "123456789012345678.90"]

    content = shown(page, create_letter(payload=json.dumps({"n": "@"}).replace('"@"', f"[{', '.join(numbers)}]")))
    for number in numbers:
        assert f">{number}<" in content


def test_a_number_of_five_thousand_digits_is_shown_cut_and_says_so(page):
    assert "(truncated, 5,000 characters)" in shown(page, create_letter(payload="9" * 5_000))


def test_secrets_are_masked_at_any_depth(page):
    payload = {
        "token": "hidden-1",
        "lines": [{"card": {"card_number": 4242424242424242, "ok": "visible"}}],
        "credentials": {"user": "hidden-2"},
        "url": "https://u:hidden-3@shop.example/",
    }
    metadata = {"headers": {"Authorization": "Basic hidden-4", "x-trace": "visible-header"}}

    content = shown(
        page, create_letter(payload=json.dumps(payload), metadata=json.dumps(metadata), error="token=hidden-5")
    )
    assert "hidden-" not in content
    assert "4242424242424242" not in content
    assert "visible" in content
    assert "visible-header" in content


@pytest.mark.parametrize("depth", [61, 1_500, 5_000])
def test_a_payload_that_is_too_deep_is_shown_as_cut_text(page, depth):
    content = shown(page, create_letter(payload="[" * depth + "]" * depth))

    assert "Too large to show as a tree" in content
    assert "[[[[[" in content


def test_a_payload_that_is_too_large_is_cut_and_its_secrets_are_masked(page):
    payload = {
        "a": {"token": "hidden-1"},
        "credentials": {"user": "hidden-2"},
        "the_longest_key_is_last": "x" * 300_000,
    }

    content = shown(page, create_letter(payload=json.dumps(payload)))
    assert "Too large to show as a tree" in content
    assert "hidden-" not in content
    assert len(content) < 200_000


def test_a_wide_payload_makes_a_bounded_page(page):
    payload = json.dumps([[1] * 400] * 100)

    content = shown(page, create_letter(payload=payload))
    assert "more</span>" in content
    assert len(content) < 1_000_000


def test_a_failure_detail_deeper_than_python_parses_does_not_break_the_page(page):
    letter = create_letter()
    with connection.cursor() as cursor:
        deep = '{"detail": ' + "[" * 3_000 + "]" * 3_000 + "}"
        cursor.execute("UPDATE wh_dead_letters SET failure_detail = %s::jsonb", [deep])
        cursor.execute("UPDATE deadletters_occurrences SET failure_detail = %s::jsonb", [deep])

    assert "Too large to show as a tree" in shown(page, letter)
    assert page.get("/letters/").status_code == 200


def test_a_payload_of_an_adopted_database_is_shown_whole(page):
    letter = create_letter()
    DeadLetter.objects.update(envelope={"MessageId": "abc"})

    assert "MessageId" in shown(page, letter)


def test_the_timeline_tells_everything_in_order(page):
    died_at = timezone.now()  # the delivery log has partitions for the present only
    letter = create_letter(
        occurrence_count=2, status=RecoveryStatus.RECOVERED, dead_lettered_at=died_at, error="second death"
    )
    Note.objects.create(
        dead_letter=letter, text="called the bank", author="olga", written_at=died_at + timedelta(minutes=5)
    )
    OperatorAction.objects.create(
        actor="vera", action="recover", dead_letter_id=letter.pk, after={"outcome": "recovering"}, at=died_at
    )
    for attempt, outcome in ((1, "failure"), (2, "terminal")):
        DeliveryLogEntry.objects.create(
            source="wh_inbox",
            message_id=letter.source_id,
            attempt=attempt,
            outcome=outcome,
            failure_message=f"run {attempt}",
            duration_ms=5,
            started_at=died_at - timedelta(seconds=3 - attempt),
            logged_at=died_at + timedelta(milliseconds=20),
        )

    titles = [
        event.title
        for event in page.get(reverse("deadletters:letter_detail", args=[letter.pk])).context["timeline"].events
    ]
    assert titles == [
        "Note",
        "Recovered: the handler has handled it",
        "Recovery sent",
        "Dead-lettered again (death 2) · build build-1",
        "Tried to recover: recovering",
        "Failed for good after 5 ms · attempt 2",
        "Failed after 5 ms · attempt 1",
        "Dead-lettered · build build-1",
    ]


def test_a_superseded_letter_leads_to_its_survivor(page):
    survivor = create_letter(message_type="the.Survivor")
    old = create_letter(source_id=survivor.source_id, superseded_by=survivor.pk)

    assert "the.Survivor" in shown(page, old)


def test_letters_that_supersede_each_other_are_not_followed_for_ever(page):
    one, two = create_letter(), create_letter()
    DeadLetter.objects.filter(pk=one.pk).update(superseded_by=two.pk)
    DeadLetter.objects.filter(pk=two.pk).update(superseded_by=one.pk)

    assert page.get(reverse("deadletters:letter_detail", args=[one.pk])).status_code == 404


@pytest.mark.parametrize("headers", [{}, HTMX])
def test_a_letter_that_is_not_there_is_404(page, headers):
    response = page.get(reverse("deadletters:letter_status", args=[uuid4()]), headers=headers, follow=True)

    assert response.status_code == 404
    assert "There is no such dead letter." in response.content.decode()
    assert page.get("/letters/not-an-id/").status_code == 404


def test_only_a_recovering_letter_polls(page):
    for status in RecoveryStatus:
        content = shown(page, create_letter(status=status))
        assert ("every 2s" in content) == (status == RecoveryStatus.RECOVERING)


def test_a_poll_swaps_nothing_until_something_happened(page):
    letter = create_letter(status=RecoveryStatus.RECOVERING)
    address = shown(page, letter).partition('hx-get="')[2].partition('"')[0]

    assert page.get(address, headers=HTMX).status_code == 204
    DeadLetter.objects.update(recovery_status=3, recovered_at=NOON, row_version=2)
    changed = page.get(address, headers=HTMX)
    assert changed.status_code == 200
    assert "Recovered" in changed.content.decode()
    assert "every 2s" not in changed.content.decode()


def test_the_poll_without_htmx_is_the_page(page):
    letter = create_letter()

    response = page.get(reverse("deadletters:letter_status", args=[letter.pk]))
    assert response.headers["Location"] == reverse("deadletters:letter_detail", args=[letter.pk])


def test_the_number_of_queries_is_bounded_and_the_exact_bytes_are_not_read(page):
    letter = create_letter(occurrence_count=3, subjects=[("order", str(n)) for n in range(20)], stream_id=uuid4())
    old = create_letter(source_id=letter.source_id, superseded_by=letter.pk)
    for number in (1, 2):
        DeadLetterPayload.objects.create(
            dead_letter=letter, version=number, envelope={}, message_id=uuid4(), edited_by="vera"
        )
    DeadLetter.objects.filter(pk=letter.pk).update(edited_version=2, source_row={"position": 7})
    create_run([letter])
    address = reverse("deadletters:letter_detail", args=[old.pk])

    with CaptureQueriesContext(connection) as queries:
        assert page.get(address, {"in": "status=open&q=Value"}).status_code == 200
    assert len(queries) <= 35
    assert not any('"envelope_raw"' in query["sql"] or '"source_row"' in query["sql"] for query in queries)
