"""Helpers for asserting on parsed HTML responses."""

from functools import lru_cache

from bs4 import BeautifulSoup, Tag
from django.http import HttpResponse

HTMX = {"HX-Request": "true"}
"""Request headers that make a view return a fragment."""

Markup = HttpResponse | Tag | str


def parse(markup: Markup) -> Tag:
    """Parse a response or an HTML string. An element that is already parsed is returned unchanged.

    Do not modify the result, because it is cached.
    """
    if isinstance(markup, Tag):
        return markup
    return _parse_text(markup if isinstance(markup, str) else markup.content.decode())


@lru_cache(maxsize=4)
def _parse_text(text: str) -> Tag:
    """Parse HTML. The result is cached, because parsing is slow and tests query the same page several times."""
    return BeautifulSoup(text, "html.parser")


def select(markup: Markup, selector: str) -> list[Tag]:
    """Return all elements that match a CSS selector."""
    return list(parse(markup).select(selector))


def select_one(markup: Markup, selector: str) -> Tag:
    """Return the matching element, asserting that there is exactly one."""
    elements = select(markup, selector)
    assert len(elements) == 1, f"{selector!r} matches {len(elements)} elements"
    return elements[0]


def get_text(markup: Markup, selector: str | None = None) -> str:
    """Return the text of the document or of one element, with whitespace collapsed."""
    element = select_one(markup, selector) if selector else parse(markup)
    return " ".join(element.get_text().split())


def get_links(markup: Markup, selector: str = "a[href]") -> list[str]:
    """Return the URLs of the matching links."""
    return [link["href"] for link in select(markup, selector)]


def get_form_data(markup: Markup, selector: str = "main form") -> dict[str, list[str]]:
    """Return the values that a browser would submit for a form, excluding buttons."""
    data: dict[str, list[str]] = {}
    for field in select_one(markup, selector).select(":is(input, textarea, select)[name]:not([disabled])"):
        if field.name == "textarea":
            values = [field.get_text().removeprefix("\n")]
        elif field.name == "select":
            default = [] if field.has_attr("multiple") else field.select("option")[:1]
            selected = field.select("[selected]") or default
            values = [option.get("value", option.get_text()) for option in selected]
        elif field.get("type") in ("checkbox", "radio"):
            values = [field.get("value", "on")] if field.has_attr("checked") else []
        else:
            values = [] if field.get("type") == "submit" else [field.get("value", "")]
        if values:
            data.setdefault(field["name"], []).extend(values)
    return data


def get_invalid_fields(markup: Markup) -> set[str]:
    """Return the names of the form fields marked as invalid."""
    return {field["name"] for field in select(markup, "[aria-invalid=true]")}
