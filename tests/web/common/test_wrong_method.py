"""Opening a POST-only URL returns 405 with a link to the page that has the form."""

import pytest

from tests.support.access_table import ACCESS_RULES
from tests.support.html import HTMX, get_links
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.mark.slow
def test_get_on_action_is_405_with_working_link(admin_client):
    for url in [get_url(name) for name, rule in ACCESS_RULES.items() if rule.methods == ("post",)]:
        response, fragment = admin_client.get(url), admin_client.get(url, headers=HTMX)

        assert (response.status_code, fragment.status_code, response["Allow"]) == (405, 405, "POST"), url
        assert fragment["Content-Type"].startswith("text/plain"), url
        (link,) = get_links(response, "main a")
        assert admin_client.get(link, follow=True).status_code == 200, url


@pytest.mark.parametrize(
    ("action", "parent"),
    [
        ("letter_add_note", "letter_detail"),
        ("payload_restore", "payload_version"),
        ("run_action", "run_detail"),
        ("stream_unblock", "blocked_stream_list"),
        ("pause_delete", "queue_overview"),
        ("group_triage", "group_detail"),
        ("message_stop", "message_detail"),
        ("saved_view_create", "letter_list"),
    ],
)
def test_link_points_to_parent_page(admin_client, action, parent):
    assert admin_client.get(get_url(action)).context["back_url"] == get_url(parent)


def test_link_keeps_the_list_context(admin_client):
    response = admin_client.get(get_url("letter_add_note"), {"in": "status=open"})

    assert response.context["back_url"] == get_url("letter_detail") + "?in=status%3Dopen"
