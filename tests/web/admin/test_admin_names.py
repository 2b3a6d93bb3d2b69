"""The admin names things as the dashboard does, stores no such name, and finds rows by what its lists show."""

import re
from uuid import uuid4

import pytest
from django.apps import apps
from django.contrib import admin
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Group
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deadletters.contrib.alerts.models import AlertRule
from deadletters.groups import rollup
from deadletters.groups.merging import merge_groups
from deadletters.letters import search_index
from deadletters.models import DeadLetter, FailureGroup, LegalHold, RecoveryPolicy, SourceLimit, SubjectRule
from queues.models import DeliveryLogEntry, InboxMessage, SourcePause, StoredEvent
from tests.support.admin_rows import ADMIN_MODELS, SECRET, admin_url, create_admin_rows, create_log_entry
from tests.support.factories import create_letter, create_user
from tests.support.grouping import get_letter_group
from tests.support.html import get_form_data, get_text, select
from tests.support.queued import create_message, create_pause

pytestmark = pytest.mark.django_db

INTERNAL = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-|\bNone\b|\bobject \(|\bwh_")


@pytest.fixture
def letter():
    letter = create_letter(error="shop.AuthError: the key has expired", subjects=[("order", "22170")], owner="mei")
    create_letter(error="KeyError: total", message_type="shop.Ship")
    rollup.roll_up()
    search_index.update_index()
    FailureGroup.objects.update(state="ongoing")
    return letter


def search(client, model, term):
    return [row.pk for row in client.get(admin_url(model, "changelist"), {"q": term}).context["cl"].result_list]


def place_hold(**target):
    return LegalHold.objects.create(reason="Lawsuit", placed_by="lea", **target)


@pytest.mark.parametrize("model", ADMIN_MODELS, ids=lambda model: model.__name__)
@pytest.mark.sweep
def test_pages_name_no_row_by_an_internal_value(admin_client, model):
    pk = create_admin_rows()[model]
    FailureGroup.objects.update(state="ongoing")
    for rule in (AlertRule, SubjectRule):
        rule.objects.update(source="wh_inbox")

    listing = admin_client.get(admin_url(model, "changelist"))
    names = select(listing, "#result_list td:not(.field-stream_id), #result_list th, #changelist-filter")
    for view in ("change", "history", "delete"):
        names += select(admin_client.get(admin_url(model, view, pk)), "title, .breadcrumbs, #content > h1")

    assert [get_text(name) for name in names if INTERNAL.search(get_text(name))] == []
    assert not select(listing, "img[src*='icon-no']")


@pytest.mark.parametrize(
    ("model", "name"), [(DeadLetter, "order 22170 · shop.PlaceOrder"), (FailureGroup, "AuthError")]
)
def test_name_is_shown_everywhere_but_never_stored(admin_client, letter, model, name):
    pk = letter.pk if model is DeadLetter else get_letter_group(letter).pk
    url = admin_url(model, "change", pk)
    page = admin_client.get(url)

    saved = admin_client.post(url, get_form_data(page, "#content-main form") | {"owner": "ann"}, follow=True)

    assert get_text(page, ".breadcrumbs").endswith(name)
    assert name in get_text(saved, ".messagelist .success")
    assert name in get_text(admin_client.get(admin_url(model, "history", pk)), "h1")
    assert get_text(admin_client.get("/admin/"), ".actionlist a") == name
    assert not re.search("22170|AuthError", str(LogEntry.objects.values().get()))
    assert not re.search("22170|AuthError", str(model.objects.get(pk=pk)))


def test_hold_is_named_by_its_target_and_counts_its_letters(admin_client, letter):
    create_letter(subjects=[("order", "22170")], error="KeyError: total")
    holds = {
        "order 22170": (place_hold(subject_type="order", subject_id="22170"), "2 letters"),
        "Group AuthError": (place_hold(group_id=get_letter_group(letter).pk), "1 letter"),
        "Letter order 22170 · shop.PlaceOrder": (place_hold(dead_letter_id=letter.pk), "1 letter"),
        "Letter (deleted)": (place_hold(dead_letter_id=uuid4()), "0 letters"),
    }

    links = select(admin_client.get(admin_url(LegalHold, "changelist")), "#result_list tbody th a")

    assert {get_text(link) for link in links} == set(holds)
    for hold, count in holds.values():
        assert get_text(admin_client.get(admin_url(LegalHold, "change", hold.pk)), ".field-letters .readonly") == count


@pytest.mark.parametrize("model", ADMIN_MODELS, ids=lambda model: model.__name__)
@pytest.mark.sweep
def test_list_finds_a_row_by_its_link_and_nothing_else(admin_client, model):
    create_admin_rows()
    DeadLetter.objects.update(error_text="ValueError: no such order")
    FailureGroup.objects.all().delete()
    DeliveryLogEntry.objects.update(message_type="shop.Ship")
    create_letter()
    rollup.roll_up()
    search_index.update_index()
    listing = admin_client.get(admin_url(model, "changelist"))
    cell = ".field-message_type" if model is DeliveryLogEntry else "th a"

    assert select(listing, "#searchbar")
    term = get_text(select(listing, f"#result_list tbody {cell}")[0])
    assert listing.context["cl"].result_list[0].pk in search(admin_client, model, term)
    assert search(admin_client, model, "quokka") == []


@pytest.mark.parametrize("term", ["AuthError", "autherror: the key has…", "shop.PlaceOrder", "mei", "Held"])
def test_letter_and_group_are_found_by_each_column(admin_client, letter, term):
    group = get_letter_group(letter)
    FailureGroup.objects.filter(pk=group.pk).update(owner="mei", state="held")
    DeadLetter.objects.filter(pk=letter.pk).update(recovery_status=2)

    assert search(admin_client, FailureGroup, term) == [group.pk]
    assert search(admin_client, DeadLetter, term) == [letter.pk]


@pytest.mark.parametrize("term", ["AuthError", "autherror: the key has…", "KeyError"])
def test_merged_group_is_found_by_each_of_its_errors(admin_client, admin_user, letter, term):
    merged = get_letter_group(letter)
    kept = FailureGroup.objects.exclude(pk=merged.pk).get()
    create_letter(error="OSError: the disk is full")
    rollup.roll_up()
    merge_groups(target_id=kept.pk, merged_ids=[merged.pk], user=admin_user)
    search_index.update_index()

    assert search(admin_client, FailureGroup, term) == [kept.pk]
    assert search(admin_client, FailureGroup, "…") == []


@pytest.mark.parametrize("term", ["42", "order 42", "order:42"])
def test_hold_is_found_by_the_exact_id_of_its_subject(admin_client, term):
    hold = place_hold(subject_type="order", subject_id="42")
    place_hold(subject_type="order", subject_id="1042")

    assert search(admin_client, LegalHold, term) == [hold.pk]


def test_page_of_a_hold_shows_its_whole_subject_unless_that_is_masked(admin_client):
    subject_id = "-".join([SECRET] * 6)
    holds = [place_hold(subject_type=subject_type, subject_id=subject_id) for subject_type in ("order", "api_key")]

    shown, masked = (admin_client.get(admin_url(LegalHold, "change", hold.pk)) for hold in holds)

    assert subject_id in get_text(shown, ".field-subject")
    assert SECRET not in masked.text


def test_search_confirms_no_guess_at_a_secret(admin_client):
    error = f"ValueError: refused password={SECRET}"
    place_hold(subject_type="api_key", subject_id=SECRET)
    create_pause(reason=error)
    create_message(error=f"ValueError: refused {SECRET}", event_data=f'{{"password": "{SECRET}"}}')
    create_log_entry(failure_message=error)
    create_letter(error=error)
    rollup.roll_up()
    search_index.update_index()

    for model in (SourcePause, InboxMessage, DeliveryLogEntry, FailureGroup):
        assert search(admin_client, model, "refused"), model
    for model in ADMIN_MODELS:
        for guess in (SECRET, SECRET[:6], f"api_key {SECRET}"):
            assert search(admin_client, model, guess) == [], model


def test_lists_make_no_more_queries_with_more_rows(admin_client, letter):
    models = (LegalHold, RecoveryPolicy, SourceLimit, FailureGroup, StoredEvent, Group, type(create_user("ann")))
    counts = []
    for number in range(2):
        other = create_letter(error=f"{'AB'[number]}Error: no")
        rollup.roll_up()
        place_hold(dead_letter_id=other.pk)
        place_hold(group_id=get_letter_group(other).pk)
        RecoveryPolicy.objects.create(name="Mail", message_type=f"mail.{number}")
        SourceLimit.objects.create(auth_group_id=Group.objects.create(name=f"Team {number}").pk)
        create_user(f"user{number}", "Leads")
        counts.append({})
        for model in (*models, *models):  # The first request fills caches.
            with CaptureQueriesContext(connection) as queries:
                admin_client.get(admin_url(model, "changelist"))
            counts[-1][model] = len(queries)

    assert counts[1] == counts[0]


def test_every_list_of_the_site_has_a_search(admin_client):
    for model in apps.get_models():
        if admin.site.is_registered(model):
            assert select(admin_client.get(admin_url(model, "changelist"), {"q": "x"}), "#searchbar"), model
