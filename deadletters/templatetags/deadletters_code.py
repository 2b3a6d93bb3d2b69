"""Template filters that format and highlight tracebacks, JSON and Python code. The colours are in code.css.

The filters do not hide secrets, so their input must already be masked.
"""

import re

from django import template
from django.utils.html import escape
from django.utils.safestring import SafeString, mark_safe
from pygments import highlight
from pygments.formatters.html import HtmlFormatter
from pygments.lexer import Lexer, RegexLexer, bygroups
from pygments.lexers.data import JsonLexer
from pygments.lexers.python import PythonLexer
from pygments.token import Comment, Generic, Name, Text

from deadletters.base.display import links
from deadletters.conf import conf
from deadletters.contents.errors.tracebacks import parse_application_frame
from deadletters.contents.payloads import json_display
from deadletters.models import DeadLetter
from queues.masking.documents import MaskedJSON

register = template.Library()
register.filter(json_display.format_json)
register.filter(json_display.format_pairs)
register.filter("member", MaskedJSON.get)

# Matches the start of a highlighted line: an optional opening <span> tag, and then the indentation. The indentation
# includes the "|" characters that Python prints in the traceback of an exception group.
_INDENT = re.compile(r"^((?:<span[^>]*>)?)([\s|]*)")

_OMITTED = Text.Omitted
_COLON = Text.Colon


class FrameLexer(RegexLexer):
    """A Pygments lexer for the stack frames of Python, and for the `at …` frames of Java, .NET and Node.

    Pygments' own traceback lexer does not fit, because it needs a complete Python traceback. Error texts are untrusted,
    so the patterns limit the lengths that they match.
    """

    tokens = {
        "root": [
            # A Python frame, such as `File "/srv/shop/app.py", line 7, in charge`, and the source code below it. The
            # stylesheet shows it as `shop/app.py:7 in charge`, while the whole text can still be copied.
            (
                (
                    r"^([ |]{0,40}?)"
                    r'( {0,2}File "(?:[^"\n]{0,500}(?:site|dist)-packages/|[^"\n]{0,500}/(?=[^"/\n]{1,200}/))?+)'
                    r'([^"\n]{1,500})(", line )(\d{1,9})(,)( in )(.{1,200}\n)'
                    r"((?: {4}(?![|+] |\s*File ).{1,200}\n){1,50})?"
                ),
                bygroups(Comment, _OMITTED, Comment, _COLON, Comment, _OMITTED, Comment, Name.Function, Generic.Output),
            ),
            # A frame such as `at com.shop.Billing.charge(Billing.java:7)`.
            (r"^([ \t]{1,40}at )([^\n(]{1,500})(.*\n)", bygroups(Comment, Name.Function, Comment)),
            (r".*\n", Text),
        ]
    }


@register.filter
def highlight_frames(text: str, letter: DeadLetter | None = None) -> SafeString:
    """Highlight the stack frames in an error text that is already masked.

    Pass `letter` to link the application's own frames to their source code, in the build that failed. The links appear
    only if a URL template named "code" is configured for that letter.
    """
    html = _highlight(text, FrameLexer(stripnl=False))
    if not letter:
        return html
    url_templates = links.get_templates(letter.source_table, letter.message_type)
    if "code" not in url_templates:
        return html
    lines = html.split("\n")  # Pygments closes its tags at the end of each line.
    for index, line in enumerate(text.split("\n")[: len(lines)]):
        frame = parse_application_frame(line, conf().in_app_paths)
        if not frame:
            continue
        # A letter's `generation` is the name of the build on which it failed.
        url = links.get_code_url(url_templates, letter.generation, *frame)
        if url:
            # Move the indentation in front of the link, so that it is not part of the link's text.
            _before, opening_span, indent, rest = _INDENT.split(lines[index], maxsplit=1)
            link = f'<a href="{escape(url)}" rel="noopener noreferrer" target="_blank">'
            lines[index] = f"{indent}{link}{opening_span}{rest}</a>"
    return mark_safe("\n".join(lines))  # noqa: S308 - the lines and the URLs are escaped


@register.filter
def highlight_json(text: str) -> SafeString:
    """Highlight an already masked JSON text, which may be incomplete."""
    return _highlight(text, JsonLexer())


@register.filter
def highlight_python(text: str) -> SafeString:
    """Highlight already masked Python code, which may be incomplete."""
    return _highlight(text, PythonLexer())


def _highlight(text: str, lexer: Lexer) -> SafeString:
    html = highlight(text, lexer, HtmlFormatter(nowrap=True, classprefix="token-"))
    return mark_safe(html.rstrip("\n"))  # noqa: S308 - Pygments escapes the text
