"""Every page rejects unknown, repeated and invalid query parameters."""

from uuid import UUID, uuid4

import pytest
from django.core.exceptions import ValidationError
from django.urls import reverse

from deadletters.base.filters import LetterFilter, RunFilter
from tests.support.access_table import ACCESS_RULES
from tests.support.factories import create_letter
from tests.support.html import HTMX, get_text, select
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

MISSING_ID = UUID(int=4711)
"""Constant, because it appears in test ids."""

GET_URLS = [name for name, rule in ACCESS_RULES.items() if "get" in rule.methods]


def add_query(url, query):
    return f"{url}{'&' if '?' in url else '?'}{query}"


@pytest.mark.slow
@pytest.mark.parametrize("headers", [{}, HTMX], ids=["plain", "htmx"])
def test_unknown_parameter_is_400(admin_client, headers):
    for name in GET_URLS:
        response = admin_client.get(add_query(get_url(name), "stauts=open"), headers=headers)

        assert response.status_code == 400, name
        assert "stauts" in get_text(response), name
        if headers and name not in ("audit_list", "letter_list"):  # these pages do not use htmx
            assert not select(response, "html"), name


@pytest.mark.slow
def test_repeated_parameter_is_400(admin_client):
    params = {
        "overview": "trend=7d",
        "overview_section": "trend=7d",
        "group_detail": "trend=7d",
        "letter_detail": "before=",
        "subject_detail": "type=order",
    }

    for name in GET_URLS:
        param = params.get(name, "size=25")
        assert admin_client.get(add_query(get_url(name), f"{param}&{param}")).status_code == 400, name


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("name", "query"),
    [
        ("overview", "trend=x"),
        ("overview_section", "trend=x"),
        ("group_detail", "trend="),
        ("letter_detail", "before=yesterday"),
        ("letter_detail", "before=9999-01-31T12:00Z"),
        ("letter_detail", "before=0001-01-01T00:00:00%2B23:00"),
        ("letter_detail", "in=stauts%3Dopen"),
        ("payload_version", "with=first"),
    ],
)
def test_invalid_value_is_400_and_names_the_parameter(admin_client, name, query):
    response = admin_client.get(add_query(get_url(name), query))

    assert response.status_code == 400
    assert f"“{query.partition('=')[0]}”" in get_text(response, "main")


@pytest.mark.parametrize(
    "url",
    [
        "/subject/?id=42",
        "/subject/?type=order&id=42&after=soon",
        "/letters/views/4711",
        f"/letters/{MISSING_ID}/",
        f"/letters/{MISSING_ID}/edit",
        f"/letters/{MISSING_ID}/versions/1",
        f"/groups/{MISSING_ID}/",
        "/groups/of/0123456789abcdef",
        f"/runs/{MISSING_ID}/",
        f"/runs/{MISSING_ID}/preview",
    ],
)
def test_missing_object_is_plain_text_for_htmx(admin_client, url):
    fragment, full_page = admin_client.get(url, headers=HTMX), admin_client.get(url)
    assert fragment.status_code in (400, 404)
    assert fragment.headers["Content-Type"].startswith("text/plain")
    assert 0 < len(fragment.content) < 200
    assert "HX-Request" in fragment.headers["Vary"]
    if not url.endswith("/live"):
        assert full_page.status_code == fragment.status_code
        assert select(full_page, "h1")


def test_action_on_missing_group_is_404_page(page):
    response = page.post(f"/groups/{uuid4()}/triage", {"action": "hold"})

    assert response.status_code == 404
    assert select(response, "h1")


@pytest.mark.parametrize(
    ("alias", "name", "value"),
    [("build", "generation", "build-7"), ("state", "status", "open"), ("decision", "disposition", "hold")],
)
def test_filter_aliases(alias, name, value):
    assert LetterFilter.parse({alias: value}) == LetterFilter.parse({name: value})
    with pytest.raises(ValidationError, match="more than once"):
        LetterFilter.parse({alias: value, name: value})


def test_run_filter_accepts_build_alias():
    assert RunFilter.parse({"build": "build-7"}).generation == "build-7"


def test_external_source_is_suggested(page):
    create_letter(source_table="legacy.queue")

    assert "legacy.queue" in get_text(page.get("/letters/suggest", {"search": "source:leg"}, headers=HTMX))


def test_run_can_select_external_source(page):
    expected = create_letter(source_table="legacy.queue")
    create_letter(source_table="older")

    run = page.post(reverse("deadletters:run_create"), {"scope": "matching", "filter": "source=legacy.queue"})
    response = page.get(run.headers["Location"], {"state": "waiting"})
    items = response.context["items"]
    assert response.status_code == 200
    assert [row.letter.pk for _, row, _ in items] == [expected.pk]
