"""The base action form and the shared template components."""

from datetime import UTC, datetime

import pytest
from django.core.exceptions import NON_FIELD_ERRORS, ValidationError
from django.http import QueryDict
from django.template.loader import render_to_string
from django.test import RequestFactory
from django.utils import timezone

from deadletters.audit.changes import FieldChange
from deadletters.base.exceptions import field_error
from deadletters.base.fields import LocalDateTimeField, ReasonField
from deadletters.web.common.forms import VersionedActionForm
from tests.support.html import get_form_data, get_invalid_fields, get_links, get_text, select, select_one


class MuteForm(VersionedActionForm):
    until = LocalDateTimeField(required=False)
    reason = ReasonField(required=True)


def render(component, url="/", **context):
    return render_to_string(f"deadletters/components/{component}.html", context, RequestFactory().get(url))


def test_invalid_form_shows_all_errors_and_keeps_input():
    form = MuteForm({"row_version": "1", "until": "<soon>"})

    html = render("form", form=form)

    assert form.status_code == 422
    assert get_invalid_fields(html) == {"until", "reason"}
    assert get_form_data(html, "form")["until"] == ["<soon>"]
    for element_id in select_one(html, "[name=reason]")["aria-describedby"].split():
        assert get_text(html, f"#{element_id}")


@pytest.mark.parametrize(
    ("error", "field"),
    [
        (field_error("until", "is past", code="past"), "until"),
        (field_error("state", "is past", code="past"), NON_FIELD_ERRORS),
        (ValidationError("Too late.", code="past"), NON_FIELD_ERRORS),
    ],
)
def test_service_error_is_attached_to_its_field(error, field):
    form = MuteForm({"row_version": "1", "reason": "x"})

    form.add_service_error(error)

    assert form.has_error(field, "past")


def test_conflict_shows_masked_changes_and_allows_resubmission():
    form = MuteForm(QueryDict("row_version=1&reason=mine"))

    form.add_conflict([FieldChange("Error", 0, "amqp://user:hunter2@host")], row_version=2)
    html = render("form", form=form)

    data = get_form_data(html, "form")
    assert (form.status_code, data["row_version"], data["reason"]) == (409, ["2"], ["mine"])
    assert get_text(html, ".conflict del") == "0"
    assert "amqp" in get_text(html, ".conflict ins")
    assert "hunter2" not in html


def test_datetime_round_trips_in_viewer_time_zone():
    until = datetime(2030, 1, 31, 6, 30, tzinfo=UTC)

    with timezone.override("Asia/Kolkata"):
        data = get_form_data(render("form", form=MuteForm(initial={"until": until})), "form")
        assert LocalDateTimeField().clean(data["until"][0]) == until

    assert (data["until"], data["zone"]) == (["2030-01-31T12:00"], ["Asia/Kolkata"])


@pytest.mark.parametrize("value", ["2030-03-31T02:30", "0001-01-01T00:00"], ids=["dst-gap", "overflow"])
def test_impossible_datetime_is_invalid(value):
    with timezone.override("Europe/Berlin"), pytest.raises(ValidationError):
        LocalDateTimeField().clean(value)


def test_popover_is_open_only_with_errors():
    assert not select(render("popover", label="Mute", form=MuteForm()), "details[open]")
    assert select(render("popover", label="Mute", form=MuteForm({})), "details[open]")


def test_pagination_keeps_filters():
    html = render("pagination", "/letters/?status=open&after=a", next_cursor="b")

    assert get_links(html) == ["/letters/?status=open", "/letters/?status=open&after=b"]


def test_navigation_marks_the_section_of_a_detail_page(page):
    assert get_links(page.get("/queues/inbox/"), "header [aria-current]") == ["/queues/"]
