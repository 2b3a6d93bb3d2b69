"""The events of timelines, drawn here for the reason that the rows of letters are: a page has a hundred of them."""

from datetime import datetime

from django import template
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from deadletters.letters.queries.timeline import Event
from deadletters.templatetags.deadletters import absolute_time, ago, display_name, masked, object_url, shorten
from deadletters.templatetags.markup import fill

register = template.Library()

MAX_TEXT = 400
"""Characters of what a failure or a person says of an event."""

_EVENT = '<li class="event-{}"><p>{}{}{}</p>{}{} <span class="quiet">{}</span></li>'
_LINK = '<a href="{}">{}</a>'


@register.simple_tag
def event_line(event: Event, now: datetime) -> SafeString:
    """Draw one event of a timeline."""
    title = display_name(masked(event.title))
    return fill(
        _EVENT,
        event.kind,
        fill(_LINK, object_url("letter_detail", event.letter), title) if event.letter else title,
        fill(f" {_LINK}", object_url("run_detail", event.run), _("in a run")) if event.run else "",
        fill(" · <b>{}</b>", display_name(event.by)) if event.by else "",
        fill('<p class="text">{}</p>', shorten(masked(event.text), MAX_TEXT)) if event.text else "",
        absolute_time(event.at),
        ago(event.at, now),
    )
