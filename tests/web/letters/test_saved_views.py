"""Built-in and saved views of the letter list."""

import pytest

from deadletters.letters import saved_views
from deadletters.models import OperatorAction, SavedView
from tests.support.factories import create_letter, create_user
from tests.support.html import get_form_data, get_invalid_fields, get_links, get_text, select
from tests.support.listing import get_row_ids
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

SAVE_FORM = "form[action='/letters/views']"


def save(client, name="Night", query="status=open&q=boom", **data):
    return client.post(get_url("saved_view_create"), {"name": name, "query": query, **data})


def get_menu(client):
    """Return the URLs in the Views menu by label."""
    return {get_text(link): link["href"] for link in select(client.get("/letters/"), "#views a")}


def test_built_in_view_lists_its_letters(page):
    failed_again = create_letter(occurrence_count=2)
    create_letter()

    assert get_row_ids(page.get(get_menu(page)["Failed again"])) == [failed_again.pk]


def test_current_view_is_marked(page):
    assert get_text(page.get("/letters/?status=held&size=25"), "#views [aria-current]") == "Held"


def test_list_saves_its_filter_without_the_page_size(page):
    data = get_form_data(page.get("/letters/?q=boom&status=open&size=25"), SAVE_FORM)

    response = page.post(get_url("saved_view_create"), {**data, "name": "Night"})

    assert response.url == get_menu(page)["Night"] == "/letters/?status=open&q=boom"
    assert not SavedView.objects.get().is_shared


def test_existing_views_cannot_be_saved_again(page):
    save(page)

    for query in ("", "status=", "status=open&q=boom"):
        assert not select(page.get(f"/letters/?{query}"), SAVE_FORM), query


def test_owner_renames_a_view(page):
    (edit_url,) = get_links(page.get(save(page).url), "a[href^='/letters/views/']")

    page.post(get_url("saved_view_update"), {**get_form_data(page.get(edit_url)), "name": "Day"})

    assert SavedView.objects.values_list("name", "query").get() == ("Day", "status=open&q=boom")


def test_owner_deletes_a_view(page):
    save(page)

    page.post(get_url("saved_view_update"), {"delete": ""})

    assert not SavedView.objects.exists()


def test_other_users_can_only_read_shared_views(page, signed_in):
    save(page, name="Shared", is_shared="on")
    save(page, name="Private", query="q=private")
    shared, private = SavedView.objects.order_by("id")
    other = signed_in(create_user("vera", "Operators"))

    assert "/letters/?status=open&q=boom" in get_menu(other).values()
    assert "Private" not in get_menu(other)
    assert other.get(get_url("saved_view_detail", shared)).status_code == 200
    assert other.get(get_url("saved_view_detail", private)).status_code == 404
    for data in ({"name": "Mine"}, {"delete": ""}):
        assert other.post(get_url("saved_view_update", shared), data).status_code == 404


def test_viewer_can_save_but_not_share(signed_in, viewer):
    client = signed_in(viewer)

    assert save(client).status_code == 302
    assert save(client, name="Other", is_shared="on").status_code == 403
    assert client.post(get_url("saved_view_update"), {"name": "Night", "is_shared": "on"}).status_code == 403


@pytest.mark.parametrize(
    ("field", "value"),
    [("name", " "), ("name", "x" * 61), ("name", "Taken"), ("query", "stauts=open"), ("query", "type=" + "é" * 400)],
)
def test_invalid_input_is_kept_with_a_field_error(page, field, value):
    save(page, name="Taken")

    response = save(page, **{field: value})

    assert (response.status_code, get_invalid_fields(response)) == (422, {field})
    assert get_form_data(response)[field] == [value]
    assert SavedView.objects.count() == 1


def test_two_users_can_use_the_same_name(page, signed_in):
    save(page)

    assert save(signed_in(create_user("vera", "Operators"))).status_code == 302


def test_number_of_views_is_limited(page, monkeypatch):
    monkeypatch.setattr(saved_views, "MAX_VIEWS", 1)
    save(page)

    assert save(page, name="Second").status_code == 422


def test_view_with_an_outdated_filter_can_be_repaired(page):
    save(page)
    SavedView.objects.update(query="colour=red&q=boom")

    response = page.get(get_menu(page)["Night Invalid filter"])

    assert "colour" in get_text(response, "[role=alert]")
    assert get_form_data(response)["query"] == ["colour=red&q=boom"]
    assert page.post(get_url("saved_view_update"), {"name": "Night", "query": "q=boom"}).url == "/letters/?q=boom"


def test_name_is_escaped(page):
    assert "<b>x</b>" in get_text(page.get(save(page, name="<b>x</b>").url), "#views summary")


def test_only_actual_changes_are_audited(page):
    save(page, query="q=a")
    for data in ({"name": "Night"}, {"name": "Day"}, {"delete": ""}):
        page.post(get_url("saved_view_update"), {"query": "q=a", **data})

    actions = OperatorAction.objects.order_by("id").values_list("action", flat=True)
    assert list(actions) == ["save_view", "change_view", "remove_view"]


def test_view_is_not_saved_if_auditing_fails(page, monkeypatch):
    def fail(**_):
        raise RuntimeError

    monkeypatch.setattr("deadletters.audit.log.record", fail)
    with pytest.raises(RuntimeError):
        save(page)

    assert not SavedView.objects.exists()


def test_view_is_edited_in_the_syntax_of_the_search_box(page):
    (edit_url,) = get_links(page.get(save(page, query="type=shop.Pay&q=no+funds").url), "a[href^='/letters/views/']")
    data = get_form_data(page.get(edit_url))
    assert data["search"] == ["task:shop.Pay no funds"]
    assert "query" not in data

    rejected = page.post(get_url("saved_view_update"), data | {"search": "stauts:open"})
    assert get_invalid_fields(rejected) == {"search"}

    page.post(get_url("saved_view_update"), data | {"search": "status:given up"})
    assert SavedView.objects.get().query == "status=given_up"
