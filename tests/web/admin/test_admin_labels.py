"""Every admin page uses the dashboard's words, and explains each field that is editable or not obvious."""

import re

import pytest

from tests.support.admin_rows import ADMIN_MODELS, admin_url, create_admin_rows
from tests.support.factories import create_user
from tests.support.html import get_text, select

pytestmark = pytest.mark.django_db

COLUMN_WORDS = re.compile(
    r"_|\b(?:(?-i:[Ii]d)|dlq|cycle|dispositions?|decision|operator|generations?|occurrences?|envelope|dead.lettered|item"
    r"|lease\w*|instance|cursors?|outcome|table|max|kind|cause|message type|recovery status|failure reason)\b",
    re.IGNORECASE,
)
"""Parts of column names for which the dashboard has another word."""

OBVIOUS = re.compile(
    r".* (at|by|seen)|.*ID|.*\((ms|bytes)\)|Sample .*|Error|Task|Type|Event type|Source|Status|Result|Worker|Letters"
    r"|Notes|Latest note or comment|History of failures|Failures in the last two days"
)
"""The labels that need no help text on a read-only field."""

LABELS = "#content :is(h1, thead th, #changelist-filter summary)"
INPUTS = "input:not([type=hidden]), select, textarea"


def find_problems(page) -> list[str]:
    labels = [get_text(element) for element in select(page, LABELS)]
    problems = []
    for row in select(page, ".form-row:not(.hidden)"):
        label = get_text(row.select_one("legend, label")).removesuffix(":")
        labels.append(label)
        if not select(row, ".help") and (select(row, INPUTS) or not OBVIOUS.fullmatch(label)):
            problems.append(f"{label}: no help text")
    assert len(labels) > 1
    return problems + [f"{label}: not the dashboard's word" for label in labels if COLUMN_WORDS.search(label)]


@pytest.mark.sweep
@pytest.mark.parametrize("is_superuser", [True, False], ids=["editable", "read-only"])
def test_fields_have_plain_labels_and_help_texts(signed_in, is_superuser):
    rows = create_admin_rows()
    client = signed_in(create_user("ann", "Viewers", is_staff=True, is_superuser=is_superuser))
    pages = {}
    for model in ADMIN_MODELS:
        list_url, change_url = admin_url(model, "changelist"), admin_url(model, "change", rows[model])
        pages |= {url: client.get(url) for url in (list_url, change_url)}
        if pages[list_url].context["has_add_permission"]:
            pages[admin_url(model, "add")] = client.get(admin_url(model, "add"))

    assert [f"{url} {problem}" for url, page in pages.items() for problem in find_problems(page)] == []
