"""HTML escaping in the markup helpers."""

import pytest
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy

from deadletters.templatetags.markup import fill, fill_each

VALUES = ["<b>&amp;\"'{}", SafeString("<b>"), 7, None, gettext_lazy("Open"), b"<", ["<"]]


@pytest.mark.parametrize("value", VALUES, ids=repr)
def test_fill_escapes_like_format_html(value):
    filled = fill('<a title="{}">{named}</a>', value, named=value)

    assert filled == format_html('<a title="{}">{named}</a>', value, named=value)
    assert isinstance(filled, SafeString)


def test_fill_each_escapes_every_row():
    filled = fill_each("<li>{}", [("<",), (SafeString("<i>"),)])

    assert filled == "<li>&lt;<li><i>"
    assert isinstance(filled, SafeString)
