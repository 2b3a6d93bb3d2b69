"""Parts of pages that are drawn once: what they depend on draws them anew."""

import pytest
from django.template import engines
from django.urls import get_script_prefix, reverse, set_script_prefix

from deadletters.templatetags import once


@pytest.fixture
def elsewhere():
    """The pages under another address."""
    usual = get_script_prefix()
    set_script_prefix("/elsewhere/")
    yield
    set_script_prefix(usual)


def drawn(template, **values):
    return template.render(values)


def test_a_part_is_drawn_once_for_each_of_its_values():
    template = engines["django"].from_string("{% load once %}{% once page %}{{ page }} {{ n }}{% endonce %}")

    assert [drawn(template, page=page, n=n) for n, page in enumerate("aba")] == ["a 0", "b 1", "a 0"]


def test_a_part_is_drawn_anew_where_the_pages_have_another_address(request):
    template = engines["django"].from_string("{% load once %}{% once %}{% url 'deadletters:runs' %}{% endonce %}")
    here = drawn(template)

    request.getfixturevalue("elsewhere")
    assert (here, drawn(template)) == ("/runs/", "/elsewhere/runs/")


def test_no_more_than_so_many_ways_of_a_part_are_kept(monkeypatch):
    monkeypatch.setattr(once, "MOST", 2)
    template = engines["django"].from_string("{% load once %}{% once page %}{{ n }}{% endonce %}")

    assert [drawn(template, page=page, n=n) for n, page in enumerate("ababca")] == ["0", "1", "0", "1", "4", "5"]


@pytest.mark.django_db
def test_each_page_marks_itself_among_the_pages(page):
    for name in ("letters", "runs", "audit", "letters"):
        here = reverse(f"deadletters:{name}")
        assert f'<a href="{here}" aria-current="page">' in page.get(here).content.decode()
