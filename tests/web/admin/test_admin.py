"""Admin registration, permissions, masking and related records."""

import pytest
from django.urls import reverse

from deadletters.base.labels import get_label
from deadletters.contrib.alerts.models import AlertRule
from deadletters.models import DeadLetter, FailureGroup, LegalHold, RecoveryPolicy, SourceLimit, SubjectRule
from queues.models import InboxMessage, PerspectiveEvent, SourcePause, StoredEvent
from tests.support.admin_rows import ADMIN_MODELS, FINGERPRINT, SECRET, admin_url, create_admin_rows
from tests.support.factories import create_user
from tests.support.html import get_links, get_text, select
from tests.support.planting import build_url, find_leak

pytestmark = pytest.mark.django_db

SETTINGS_MODELS = (AlertRule, RecoveryPolicy, SourcePause, LegalHold, SubjectRule)
TRIAGE_MODELS = (DeadLetter, FailureGroup)
READ_ONLY_MODELS = [model for model in ADMIN_MODELS if model not in (*SETTINGS_MODELS, *TRIAGE_MODELS, SourceLimit)]
ROLES = ("Viewers", "Operators", "Leads")


@pytest.fixture
def rows():
    return create_admin_rows()


@pytest.fixture
def clients(signed_in):
    """Signed-in staff clients by role. The key None is a user without a role."""
    return {role: signed_in(create_user(f"a {role}", role, is_staff=True)) for role in (*ROLES, None)}


def test_message_dead_letter_and_log_tables_are_registered():
    tables = {model._meta.db_table for model in ADMIN_MODELS}

    assert tables >= {"wh_inbox", "wh_outbox", "wh_perspective_events", "wh_dead_letters", "delivery_log"}


@pytest.mark.parametrize(
    "role",
    [pytest.param("Viewers", marks=pytest.mark.slow), pytest.param("Operators", marks=pytest.mark.slow), "Leads"],
)
def test_pages_render_masked_and_escaped(clients, rows, role):
    for model in ADMIN_MODELS:
        for page in ("changelist", "change", "history"):
            url = admin_url(model, page, *([] if page == "changelist" else [rows[model]]))
            response = clients[role].get(url)
            content = response.content.decode()
            is_about_accounts = (model, page) == (SourceLimit, "history")
            assert response.status_code == (403 if is_about_accounts and role != "Leads" else 200), url
            assert SECRET not in content, url
            assert "<script>alert(1)" not in content, url


@pytest.mark.parametrize(
    ("model", "field"),
    [
        (RecoveryPolicy, "error_code"),
        (RecoveryPolicy, "error_class"),
        (RecoveryPolicy, "message_type"),
        (DeadLetter, "cause"),
        (DeadLetter, "operator_notes"),
        (FailureGroup, "runbook"),
        (SourcePause, "reason"),
        (SourcePause, "value"),
        (RecoveryPolicy, "name"),
        (AlertRule, "name"),
        (SubjectRule, "expression"),
        (LegalHold, "reason"),
    ],
)
def test_secret_in_a_field_is_masked_for_a_viewer(signed_in, rows, model, field):
    client = signed_in(create_user("vic", "Viewers", is_staff=True))
    SourcePause.objects.update(kind="type", value="shop.PlaceOrder")
    model.objects.filter(pk=rows[model]).update(**{field: build_url("")})

    row_urls = [admin_url(model, page, rows[model]) for page in ("change", "history")]
    for url in (admin_url(model, "changelist"), *row_urls):
        response = client.get(url)
        assert response.status_code == 200
        assert find_leak(response.text) is None, url


def test_preview_for_a_viewer_is_that_of_the_stored_policy(clients, rows):
    RecoveryPolicy.objects.filter(pk=rows[RecoveryPolicy]).update(error_code=build_url(""))

    response = clients["Viewers"].get(admin_url(RecoveryPolicy, "change", rows[RecoveryPolicy]))

    assert response.context["adminform"].form.preview.policy.error_code == build_url("")


def test_editable_field_is_not_masked_because_saving_would_store_the_mask(clients, rows):
    RecoveryPolicy.objects.filter(pk=rows[RecoveryPolicy]).update(error_code=build_url(""))

    response = clients["Leads"].get(admin_url(RecoveryPolicy, "change", rows[RecoveryPolicy]))

    assert response.context["adminform"].form["error_code"].value() == build_url("")


@pytest.mark.slow
def test_links_lead_to_pages_that_an_operator_can_open(clients, rows):
    client = clients["Operators"]
    pages = [reverse("admin:index"), *(admin_url(model, "change", rows[model]) for model in ADMIN_MODELS)]

    links = {link for page in pages for link in get_links(client.get(page), "#content a[href]")}

    assert {link for link in links if client.get(link).status_code != 200} == set()


@pytest.mark.essential
@pytest.mark.slow
def test_staff_without_a_role_is_denied(clients, rows):
    for model in ADMIN_MODELS:
        for url in (admin_url(model, "changelist"), admin_url(model, "change", rows[model]), admin_url(model, "add")):
            assert clients[None].get(url).status_code == 403, url
    assert b"/admin/deadletters/" not in clients[None].get(reverse("admin:index")).content


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.parametrize("role", ROLES)
def test_write_permissions_by_role(clients, rows, role):
    staff_client = clients[role]

    def is_allowed(page, *key, **data):
        response = staff_client.post(admin_url(model, page, *key), data)
        return response.status_code != 403

    for model in ADMIN_MODELS:
        can_configure, can_triage = (
            role == "Leads" and model in SETTINGS_MODELS,
            role != "Viewers" and model in TRIAGE_MODELS,
        )
        assert is_allowed("add") is can_configure, model
        assert is_allowed("change", rows[model]) is (can_configure or can_triage), model
        assert is_allowed("delete", rows[model], post="yes") is can_configure, model
        assert model._base_manager.filter(pk=rows[model]).exists() is not can_configure, model


def test_superuser_cannot_change_history(admin_client, rows):
    for model in READ_ONLY_MODELS:
        assert admin_client.post(admin_url(model, "change", rows[model]), {}).status_code == 403, model
    for model in (*READ_ONLY_MODELS, *TRIAGE_MODELS):
        assert admin_client.post(admin_url(model, "delete", rows[model]), {"post": "yes"}).status_code == 403, model
        assert admin_client.get(admin_url(model, "add")).status_code == 403, model
        assert model._base_manager.filter(pk=rows[model]).exists()


def test_letter_page_shows_related_records(clients, rows):
    content = clients["Operators"].get(admin_url(DeadLetter, "change", rows[DeadLetter])).content.decode()

    assert "<b>42</b>" in get_text(content, ".field-subjects_table")
    assert select(content, ".field-payloads_table td")
    assert get_label(DeadLetter.objects.values_list("cause", flat=True).get()) in content
    assert reverse("deadletters:letter_detail", args=[rows[DeadLetter]]) in content


def test_group_page_shows_fingerprints_and_counts(clients, rows):
    content = clients["Operators"].get(admin_url(FailureGroup, "change", rows[FailureGroup])).content.decode()

    assert FINGERPRINT in content
    assert [cell.text for cell in select(content, ".field-counts_table td")] == ["Inbox", "Open", "1"]


def test_queue_pages_show_cursor_and_stream(clients, rows):
    for model, expected in ((StoredEvent, "totals"), (PerspectiveEvent, "totals"), (InboxMessage, "blocked by")):
        assert expected in clients["Operators"].get(admin_url(model, "change", rows[model])).content.decode()
