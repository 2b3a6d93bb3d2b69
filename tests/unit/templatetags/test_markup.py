"""What fills markup escapes what Django escapes."""

import pytest
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy

from deadletters.templatetags.markup import fill, fill_each

VALUES = ["<b>&amp;\"'{}", SafeString("<b>"), 7, None, gettext_lazy("Open"), b"<", ["<"]]


@pytest.mark.parametrize("value", VALUES, ids=repr)
def test_values_are_escaped_as_django_does_it_and_markup_is_not(value):
    filled = fill('<a title="{}">{named}</a>', value, named=value)

    assert filled == format_html('<a title="{}">{named}</a>', value, named=value)
    assert isinstance(filled, SafeString)


def test_rows_are_filled_one_by_one():
    filled = fill_each("<li>{}", [("<",), (SafeString("<i>"),)])

    assert filled == "<li>&lt;<li><i>"
    assert isinstance(filled, SafeString)
