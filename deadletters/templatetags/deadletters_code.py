"""Filters that mask and highlight tracebacks and JSON. The colours are in code.css."""

from django import template
from django.utils.safestring import SafeString, mark_safe
from pygments import highlight
from pygments.formatters.html import HtmlFormatter
from pygments.lexer import Lexer, RegexLexer, bygroups, using
from pygments.lexers.data import JsonLexer
from pygments.lexers.python import PythonLexer
from pygments.token import Comment, Name, Number, Text

from deadletters.parsing import json_display

register = template.Library()
register.filter(json_display.format_json)
register.filter("masked_headers", json_display.get_headers)


class FrameLexer(RegexLexer):
    """Highlights stack frames of Python, and the `at …` frames of Java, .NET and Node.

    Pygments' own traceback lexer needs a complete Python traceback. Error texts are untrusted, so every pattern here
    has a length limit.
    """

    tokens = {
        "root": [
            (
                r'^([ |]{0,40}File ")([^"\n]{1,500})(", line )(\d{1,9})(, in )(.{1,200}\n)( {4}.{1,200}\n)?',
                bygroups(Comment, Name.Namespace, Comment, Number, Comment, Name.Function, using(PythonLexer)),
            ),
            (r"^([ \t]{1,40}at )([^\n(]{1,500})(.*\n)", bygroups(Comment, Name.Function, Comment)),
            (r".*\n", Text),
        ]
    }


@register.filter
def highlight_frames(text: str) -> SafeString:
    """Highlight the stack frames in an already masked text."""
    return _highlight(text, FrameLexer(stripnl=False))


@register.filter
def highlight_json(text: str) -> SafeString:
    """Highlight an already masked JSON text, which may be incomplete."""
    return _highlight(text, JsonLexer())


@register.filter
def has_detail(failure_json: str | None) -> bool:
    """Return True if a structured failure has a `detail` key."""
    return '"detail":' in (failure_json or "")


def _highlight(text: str, lexer: Lexer) -> SafeString:
    html = highlight(text, lexer, HtmlFormatter(nowrap=True, classprefix="token-"))
    return mark_safe(html.rstrip("\n"))  # noqa: S308 - Pygments escapes the text
