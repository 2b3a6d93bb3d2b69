"""The events of timelines, drawn here for the reason that the rows of letters are: a page has a hundred of them."""

from datetime import datetime

from django import template
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from deadletters.letters.queries.timeline import Event
from deadletters.templatetags.deadletters import address, ago, clock, masked, name, short
from deadletters.templatetags.markup import fill

register = template.Library()

MAX_TEXT = 400
"""Characters of what a failure or a person says of an event."""

_EVENT = '<li class="event-{}"><p>{}{}{}</p>{}{} <span class="quiet">{}</span></li>'
_LINK = '<a href="{}">{}</a>'


@register.simple_tag
def event_line(event: Event, now: datetime) -> SafeString:
    """Draw one event of a timeline."""
    title = name(masked(event.title))
    return fill(
        _EVENT,
        event.kind,
        fill(_LINK, address("letter", event.letter), title) if event.letter else title,
        fill(f" {_LINK}", address("run", event.run), _("in a run")) if event.run else "",
        fill(" · <b>{}</b>", name(event.by)) if event.by else "",
        fill('<p class="text">{}</p>', short(masked(event.text), MAX_TEXT)) if event.text else "",
        clock(event.at),
        ago(event.at, now),
    )
