"""A secret that one user has entered is masked for the others."""

from io import StringIO
from urllib.parse import urlencode

import pytest
from django.core.management import call_command

from deadletters.audit.changes import mask_values
from deadletters.audit.queries import MAX_JSON_LENGTH
from deadletters.contrib.alerts.findings import NO_ACTION, Finding, build_notification
from deadletters.contrib.alerts.models import AlertRule
from deadletters.models import DeadLetter, FailureGroup, LegalHold, RecoveryPolicy, SavedView
from tests.support.admin_rows import admin_url, create_admin_rows
from tests.support.api import APIClient
from tests.support.factories import create_letter, create_run, create_user
from tests.support.grouping import create_group
from tests.support.html import get_form_data, get_links
from tests.support.planting import MARK, find_leak
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

SECRET = f"pwd={MARK}"


@pytest.fixture(autouse=True)
def _mask_email(settings):
    settings.QUEUES = settings.QUEUES | {"MASK_KEYS": ["email"]}


def test_subject_of_a_hold_is_masked(admin_client, signed_in):
    admin_client.post(
        admin_url(LegalHold, "add"), {"subject_type": "email", "subject_id": MARK, "reason": "lawsuit", "confirm": "on"}
    )
    hold = LegalHold.objects.get()
    admin_client.post(admin_url(LegalHold, "change", hold.pk), {"reason": "over", "lift": "on"})
    client = signed_in(create_user("vic", "Viewers", is_staff=True))
    urls = ["/audit/", "/audit/export.csv", admin_url(LegalHold, "changelist"), admin_url(LegalHold, "change", hold.pk)]

    for response in [*map(client.get, urls), APIClient("Viewers").get("audit/")]:
        assert response.status_code == 200
        assert find_leak(response.getvalue().decode()) is None
    assert LegalHold.objects.get().subject_id == MARK


def test_subject_id_is_masked_if_its_type_was_cut_off():
    text = f'{{"subject_id": "{MARK}", "subject_type": "em'.rjust(MAX_JSON_LENGTH + 1)

    assert "subject_id" in mask_values(text)
    assert find_leak(mask_values(text)) is None


def test_ordinary_subject_of_a_hold_is_shown(admin_client):
    admin_client.post(
        admin_url(LegalHold, "add"), {"subject_type": "order", "subject_id": "A-1042", "reason": "x", "confirm": "on"}
    )
    change_url = admin_url(LegalHold, "change", LegalHold.objects.get().pk)

    for url in ("/audit/", "/audit/export.csv", admin_url(LegalHold, "changelist"), change_url):
        assert "A-1042" in admin_client.get(url).getvalue().decode(), url


@pytest.mark.parametrize(
    "terms",
    [
        {"q": SECRET},
        {"owner": SECRET},
        {"subject": f"email:Ann {MARK}"},
        {"attribute": f"payload.email=Ann {MARK}"},
        {"status": SECRET},
        {"colour": SECRET},
    ],
    ids=lambda terms: next(iter(terms)),
)
def test_shared_view_is_masked_for_other_users(page, operator, signed_in, viewer, terms):
    query = urlencode(terms)
    view = SavedView.objects.create(owner_id=operator.pk, page="letters", name=SECRET, query=query, is_shared=True)
    view_url = get_url("saved_view_detail", view)

    for url in ("/letters/", view_url):
        response = signed_in(viewer).get(url)
        assert response.status_code == 200
        assert find_leak(response.text) is None
    data = get_form_data(page.get(view_url))
    assert MARK in data.get("search", data.get("query"))[0]
    if "search" in data:
        page.post(get_url("saved_view_update"), data | {"name": "Renamed"})
        assert SavedView.objects.values_list("name", "query").get() == ("Renamed", query)


def test_shared_view_keeps_its_other_terms(operator, signed_in, viewer):
    query = urlencode({"status": "held", "q": SECRET})
    SavedView.objects.create(owner_id=operator.pk, page="letters", name="Night", query=query, is_shared=True)

    links = get_links(signed_in(viewer).get("/letters/"), "#views a")

    assert links[-1].startswith("/letters/?status=held&q=pwd%3D")


def test_name_of_an_alert_rule_is_masked_in_a_notification():
    finding = Finding(key="test", action=NO_ACTION, summary="A test")

    notification = build_notification(AlertRule(name=f"On call {SECRET}"), finding)

    assert "On call" in notification.body
    assert find_leak(notification.body) is None


def test_owner_is_masked_on_pages_and_in_the_api(page):
    letter = create_letter(owner=SECRET)
    group = create_group(owner=SECRET)
    api = APIClient("Viewers")

    pages = [page.get(letter.get_absolute_url()), page.get(group.get_absolute_url())]
    for response in [*pages, api.get("groups/"), api.get(f"groups/{group.pk}/")]:
        assert response.status_code == 200
        assert find_leak(response.text) is None


def test_scope_of_a_run_is_masked_on_the_command_line():
    run = create_run([create_letter()], scope_label=f"Dead letters (Search: {SECRET})")
    output = StringIO()

    call_command("dead_letters", "runs", "list", stdout=output)

    assert str(run.pk) in output.getvalue()
    assert find_leak(output.getvalue()) is None


@pytest.mark.parametrize(
    ("model", "field"),
    [(FailureGroup, "owner"), (DeadLetter, "owner"), (RecoveryPolicy, "name"), (LegalHold, "reason")],
)
def test_stored_text_is_masked_in_a_form_and_kept(admin_client, model, field):
    rows = model.objects.filter(pk=create_admin_rows()[model])
    rows.update(**{field: SECRET})
    url = admin_url(model, "change", rows.values_list("pk", flat=True).get())

    response = admin_client.get(url)
    assert find_leak(response.text) is None

    data = get_form_data(response, f"#{model._meta.model_name}_form")
    assert admin_client.post(url, data).status_code == 302
    assert rows.values_list(field, flat=True).get() == SECRET

    data = get_form_data(admin_client.get(url), f"#{model._meta.model_name}_form")
    assert admin_client.post(url, {**data, field: "Payments"}).status_code == 302
    assert rows.values_list(field, flat=True).get() == "Payments"
