"""Template filters and tags for the text and time of notes."""

import re
from datetime import datetime
from urllib.parse import urlsplit

from django import template
from django.utils.html import escape, format_html
from django.utils.safestring import SafeString

from deadletters.templatetags.deadletters import masked, relative_time, shorten
from queues.masking.text import MASK

register = template.Library()

# Brackets belong to an address only in pairs, so that "(see https://example.com)" leaves out the closing one.
_URL = re.compile(r"""\bhttps?://(?>[^\s<>"`()\[\]]|\([^\s<>"()]*+\)|\[[^\s<>"\[\]]*+\])++""", re.IGNORECASE | re.ASCII)
_SEPARATOR = re.compile(r"(\s+|[,;|](?=https?://))", re.IGNORECASE)


@register.simple_tag
def past_time(timestamp: datetime, now: datetime) -> SafeString:
    """Like `relative_time`, but never in the future, even if the web server's or the browser's clock is behind."""
    return format_html("<span data-past>{}</span>", relative_time(timestamp, max(timestamp, now)))


@register.filter
def note_html(text: str, limit: int | None = None) -> SafeString:
    """Mask a note, shorten it to `limit` characters, and turn its complete http and https addresses into links.

    Django's `urlize` is not suitable. It also links e-mail addresses, bare domains and masked addresses, decodes HTML
    entities after the masking, and cannot suppress the referrer.
    """
    text = masked(text)
    if limit:
        text = shorten(text, limit)
    return SafeString("".join(_link_word(word) for word in _SEPARATOR.split(text)))


def _link_word(word: str) -> str:
    """Escape a word, and link the address in it unless a part of the word is hidden."""
    match = _URL.search(word)
    is_incomplete = MASK in word or "…" in word or word.endswith("...")
    url = match[0].rstrip(".,:;!?'’”") if match else ""
    if is_incomplete or not _is_linkable(url):
        return escape(word)
    before, _url, after = word.partition(url)
    return format_html('{0}<a href="{1}" rel="noreferrer" dir="ltr">{1}</a>{2}', before, url, after)


def _is_linkable(url: str) -> bool:
    """Return True if an address has a host, and neither a user name nor an invisible character can disguise it."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    return bool(parts.hostname) and parts.username is None and url.isprintable()
