"""Lint rules for all templates."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
DIRECTORIES = [ROOT / "templates", *ROOT.glob("deadletters/contrib/*/templates")]
TEMPLATES = {
    str(path.relative_to(directory)): path.read_text()
    for directory in DIRECTORIES
    for path in directory.rglob("*.html")
}

START_TAG = re.compile(r"<(\w+)((?:[^<>{]|\{[%{].*?[%}]\})*)>")
UNSAFE = re.compile(r"\sstyle\s*=|<style|\son\w+\s*=|hx-on|javascript:|\|\s*safe\b|autoescape off")
TEXT_BLOCK = re.compile(r"\{% (blocktranslate|comment).*?\{% end\1 %\}|<code>.*?</code>", re.DOTALL)
TEMPLATE_SYNTAX = re.compile(r"\{%.*?%\}|\{\{.*?\}\}|\{#.*?#\}", re.DOTALL)
TEXT_ATTRIBUTE = re.compile(r'\s(?:aria-label|title|placeholder|alt)="([^"]*)"')

UNTRANSLATED_WORDS = {"Deadletters", "CSV", "JSON", "Lines", "https", "Ctrl", "Enter", "Esc", "order", "UTC"}
"""Product, format and time zone names, keys, and parts of example filters."""


def get_attribute(attributes, name):
    return re.search(rf'\b{name}="([^"]+)"', attributes)[1]


def test_no_inline_code_or_disabled_escaping():
    assert TEMPLATES
    for name, source in TEMPLATES.items():
        assert not UNSAFE.search(source), name
        assert all("src=" in attributes for tag, attributes in START_TAG.findall(source) if tag == "script"), name


def test_forms_and_links_work_without_javascript():
    for name, source in TEMPLATES.items():
        for match in START_TAG.finditer(source):
            tag, attributes = match.groups()
            if "hx-post" in attributes:
                assert tag == "form", name
                assert get_attribute(attributes, "action") == get_attribute(attributes, "hx-post"), name
            if tag == "form" and 'method="post"' in attributes:
                assert "{% csrf_token %}" in source[match.end() :].partition("</form>")[0], name
            if tag == "a" and "hx-get" in attributes:
                assert "href=" in attributes, name


def test_browser_does_not_restore_checkboxes_or_radio_buttons():
    """After Back or a reload, browsers restore them by position, when another row may be in that position."""
    for name, source in TEMPLATES.items():
        for tag, attributes in START_TAG.findall(source):
            if tag == "input" and re.search(r'type="(checkbox|radio)"', attributes):
                assert 'autocomplete="off"' in attributes, name


def test_all_text_is_marked_for_translation():
    for name, source in TEMPLATES.items():
        if "styleguide" in name:
            continue
        markup = TEMPLATE_SYNTAX.sub(" ", TEXT_BLOCK.sub(" ", source))
        text = " ".join([re.sub(r"<[^<>]*>|&\w+;", " ", markup), *TEXT_ATTRIBUTE.findall(markup)])
        assert set(re.findall(r"[^\W\d_]{2,}", text)) <= UNTRANSLATED_WORDS, name
