"""Every admin page explains each field that is editable or not obvious."""

import re

import pytest

from tests.support.admin_rows import ADMIN_MODELS, admin_url, create_admin_rows
from tests.support.factories import create_user
from tests.support.html import get_text, select

pytestmark = pytest.mark.django_db

OBVIOUS = re.compile(
    r".* (at|by|seen)|.*ID|.*\((ms|bytes)\)|Sample .*|Error|Task|Type|Event type|Source|Status|Result|Worker|Letters"
    r"|Notes|Latest note or comment|History of failures|Failures in the last two days"
)
"""The labels that need no help text on a read-only field."""

INPUTS = "input:not([type=hidden]), select, textarea"


def find_unexplained_fields(page) -> list[str]:
    assert page.status_code == 200
    labels = []
    for row in select(page, ".form-row:not(.hidden)"):
        label = get_text(row.select_one("legend, label")).removesuffix(":")
        if not select(row, ".help") and (select(row, INPUTS) or not OBVIOUS.fullmatch(label)):
            labels.append(label)
    return labels


@pytest.mark.sweep
@pytest.mark.parametrize("is_superuser", [True, False], ids=["editable", "read-only"])
def test_fields_have_help_texts(signed_in, is_superuser):
    rows = create_admin_rows()
    client = signed_in(create_user("ann", "Viewers", is_staff=True, is_superuser=is_superuser))
    pages = {}
    for model in ADMIN_MODELS:
        list_url, change_url = admin_url(model, "changelist"), admin_url(model, "change", rows[model])
        pages |= {url: client.get(url) for url in (list_url, change_url)}
        if pages[list_url].context["has_add_permission"]:
            pages[admin_url(model, "add")] = client.get(admin_url(model, "add"))

    assert [f"{url} {label}" for url, page in pages.items() for label in find_unexplained_fields(page)] == []
