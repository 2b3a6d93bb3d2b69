"""A legal hold that would protect nothing is not added unnoticed."""

from uuid import uuid4

import pytest

from deadletters.groups import rollup
from deadletters.models import LegalHold, SubjectRule
from deadletters.subjects import scan
from tests.support.admin_rows import admin_url
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter
from tests.support.grouping import get_letter_group
from tests.support.html import get_form_data, get_text, select

pytestmark = pytest.mark.django_db


def add_hold(client, **target):
    return client.post(admin_url(LegalHold, "add"), {"reason": "Lawsuit", **target})


def test_hold_that_matches_a_letter_needs_no_confirmation(admin_client):
    letter = create_letter(subjects=[("customer", "70033")])
    rollup.roll_up()
    assert not select(admin_client.get(admin_url(LegalHold, "add")), "[type=checkbox][name=confirm]")

    add_hold(admin_client, subject_type="customer", subject_id="70033")
    add_hold(admin_client, dead_letter_id=letter.pk)
    add_hold(admin_client, group_id=get_letter_group(letter).pk)

    assert LegalHold.objects.count() == 3


@pytest.mark.parametrize("subject_type", ["Customer", "CUSTOMER", "customers", "custmer"])
def test_hold_that_matches_nothing_suggests_a_type_and_needs_a_confirmation(admin_client, subject_type):
    create_letter(subjects=[("customer", "70033")])

    response = add_hold(admin_client, subject_type=subject_type, subject_id="70033")

    assert not LegalHold.objects.exists()
    assert "“customer”" in get_text(response, ".errorlist")
    assert "masked" not in get_text(response, ".errorlist")
    assert select(response, "[type=checkbox][name=confirm]")

    admin_client.post(admin_url(LegalHold, "add"), get_form_data(response, "#legalhold_form") | {"confirm": "on"})

    assert LegalHold.objects.get().subject_type == subject_type


def test_no_id_is_suggested(admin_client):
    create_letter(subjects=[("customer", "70033")])

    assert "70033" not in add_hold(admin_client, subject_type="customer", subject_id="70034").text


def test_answer_says_that_masked_subjects_were_not_counted_and_confirms_no_guess(admin_client):
    SubjectRule.objects.create(subject_type="person", expression="body.password")
    create_letter(payload='{"password": "right"}', subjects=[("api_key", "right")])
    scan.continue_scan(AMPLE_SECONDS)

    for subject_type in ("person", "api_key"):
        right, wrong = (
            get_text(add_hold(admin_client, subject_type=subject_type, subject_id=guess), ".errorlist")
            for guess in ("right", "wrong")
        )
        assert right == wrong
        assert "masked" in right


@pytest.mark.parametrize("field", ["dead_letter_id", "group_id"])
def test_unknown_letter_or_group_is_refused(admin_client, field):
    response = add_hold(admin_client, confirm="on", **{field: uuid4()})

    assert response.context["adminform"].form.has_error(field, "not_found")
    assert not LegalHold.objects.exists()


def test_long_comment_is_refused(admin_client):
    response = add_hold(admin_client, dead_letter_id=create_letter().pk, reason="x" * 501)

    assert response.context["adminform"].form.has_error("reason", "max_length")
