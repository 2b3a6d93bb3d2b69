"""Erasing a subject from its page and through the API."""

from functools import partial

import pytest

from deadletters.erasure import services
from deadletters.models import DeadLetter, LegalHold, OperatorAction
from tests.support.api import APIClient, get_invalid_fields
from tests.support.factories import create_letter
from tests.support.html import get_form_data, select

pytestmark = pytest.mark.django_db

ORDER = [("order", "42")]
URL = "/subject/erase?type=order&id=42"


def test_only_a_user_who_may_purge_is_offered_the_erasure(lead_page, page):
    for client, is_offered in ((lead_page, True), (page, False)):
        assert bool(select(client.get("/subject/?type=order&id=42"), f'a[href="{URL}"]')) == is_offered


def test_page_erases_only_what_its_preview_showed(lead_page):
    create_letter(subjects=ORDER)
    data = get_form_data(lead_page.get(URL), "#erasure form")
    assert lead_page.post(URL, data).status_code == 422
    create_letter(subjects=ORDER)

    conflict = lead_page.post(URL, {**data, "reason": "request"})
    assert (conflict.status_code, DeadLetter.objects.count()) == (409, 2)

    response = lead_page.post(URL, get_form_data(conflict, "#erasure form"))
    assert select(response, "#erased")
    assert not DeadLetter.objects.exists()


def test_page_continues_an_unfinished_erasure(lead_page, monkeypatch):
    create_letter(subjects=ORDER)
    with monkeypatch.context() as patch:
        patch.setattr(services, "REQUEST_SECONDS", 0)
        running = lead_page.post(URL, {"count": 1, "reason": "request"})

    assert not select(running, "#erased")
    assert select(lead_page.post(URL, get_form_data(running, "#erasure form")), "#erased")
    assert OperatorAction.objects.filter(action="erase_start").count() == 1


def test_subject_under_a_legal_hold_cannot_be_erased(lead_page):
    create_letter(subjects=ORDER)
    LegalHold.objects.create(subject_type="order", subject_id="42", reason="lawsuit", placed_by="lea")
    body = {"type": "order", "id": "42", "count": 1, "comment": "request"}

    assert not select(lead_page.get(URL), "#erasure form")
    assert lead_page.post(URL, body).status_code == 409
    assert APIClient("Leads").post("subjects/erasure/", body).json()["code"] == "legal_hold"
    assert DeadLetter.objects.exists()


def test_api_previews_and_then_erases():
    create_letter(subjects=ORDER)
    post, body = partial(APIClient("Leads").post, "subjects/erasure/"), {"type": "order", "id": "42"}

    preview = post({**body, "comment": "request"}).json()
    assert (preview["state"], preview["letters"]) == ("preview", 1)
    assert get_invalid_fields(post({**body, "count": 1})) == ["comment"]
    assert post({**body, "count": 0, "comment": "request"}).status_code == 409
    assert DeadLetter.objects.exists()

    report = post({**body, "count": 1, "comment": "request"}).json()
    assert (report["state"], report["letters"], report["remaining_letters"]) == ("finished", 1, 0)
