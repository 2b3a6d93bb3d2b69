"""Template tags and filters shared by all dashboard pages.

They format times, counts and errors, and render links and chips.
"""

import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from django import template
from django.apps import apps
from django.http import HttpRequest
from django.template.defaultfilters import stringfilter
from django.template.loader import render_to_string
from django.urls import reverse
from django.utils.html import format_html, format_html_join, strip_spaces_between_tags
from django.utils.safestring import SafeString
from django.utils.text import Truncator
from django.utils.timezone import get_current_timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from deadletters.admin_mixins import get_admin_url
from deadletters.base.display import dates, links
from deadletters.base.display.sections import load_section
from deadletters.base.filters import SOURCES, STATUSES, reason_name
from deadletters.base.filters.base import ListFilter
from deadletters.base.labels import (
    display_name,
    get_label,
    get_reason_title,
    get_title,
    letter_count,
    short_build,
    source_label,
)
from deadletters.base.source_permissions import has_permission
from deadletters.common.diagnostics.stored import Diagnostics
from deadletters.common.text import escape_controls
from deadletters.conf import conf
from deadletters.contents.errors.tracebacks import ChainedException, Relation, place_frames, split_traceback
from deadletters.letters.actions import BULK_ACTIONS, Action
from deadletters.letters.descriptions import described, group_title
from deadletters.live_queues.queries.usage import list_shown_queues
from deadletters.models import (
    DeadLetter,
    Decision,
    DecisionKind,
    FailureGroup,
    GroupState,
    Note,
    RecoveryRun,
    RecoveryStatus,
    RunKind,
    SourceWorker,
)
from deadletters.monitoring.schedules.entries import has_entries
from deadletters.recovery.progress import format_duration
from deadletters.shortcuts import get_subject_url
from deadletters.web.common.language import use_host_language
from queues.core.error_lines import without_module
from queues.core.outcomes import FailureReason
from queues.masking.text import mask_and_truncate, mask_subject, mask_text

register = template.Library()

_WAIT_CLASSES = {
    DecisionKind.NEEDS_ATTENTION: "open",
    DecisionKind.AUTOMATIC: "recovering",
    DecisionKind.SUSPENDED: "held",
}

MAX_ERROR = 64_000
"""The maximum number of characters of an error text that a page shows."""

MAX_COUNTED = 10_000
"""The default limit of the `capped` filter, above which a count is shown as "10,000+"."""

SHOWN_NOTES = 5

# This is a format string, because rendering a template for every timestamp would be several times slower.
_TIME_HTML = '<time class="{}" datetime="{}" title="{}">{}</time>'
# For each recovery status, the name that its CSS class uses.
_STATUS_SLUGS = {status: name.replace("_", "-") for name, status in STATUSES.items()}
# The keys are the values of `DeadLetter.cause`, which says why a message was dead-lettered.
_CAUSE_LABELS = {
    "attempts_exhausted": gettext_lazy("No attempts were left."),
    "terminal": gettext_lazy("There were no further attempts."),
    "delay_cap": gettext_lazy("The task postponed itself too many times."),
    "worker_lost": gettext_lazy("The worker was lost too many times while running the task."),
    "no_handler": gettext_lazy("No running worker knows this task."),
    "unreadable": gettext_lazy("The payload could not be decoded."),
    "imported": gettext_lazy("The message failed in another service or system."),
    "operator": gettext_lazy("An operator moved the message out of its queue."),
}
_SHORT_CAUSE_LABELS = {
    "attempts_exhausted": gettext_lazy("No attempts left"),
    "terminal": gettext_lazy("Permanent failure"),
    "delay_cap": gettext_lazy("Delayed too often"),
    "worker_lost": gettext_lazy("Worker lost"),
    "no_handler": gettext_lazy("Unknown task"),
    "unreadable": gettext_lazy("Unreadable payload"),
    "imported": gettext_lazy("Imported"),
    "operator": gettext_lazy("Moved by an operator"),
}


@register.simple_tag
def has_schedules() -> bool:
    return bool(load_section("schedules", has_entries).value)


@register.simple_tag
def has_celery_workers() -> bool:
    return bool(load_section("Celery workers", SourceWorker.objects.exists).value)


@register.filter
def is_installed(app_name: str) -> bool:
    return apps.is_installed(app_name)


@register.filter
def ago(timestamp: datetime, now: datetime) -> str:
    """Describe `timestamp` relative to `now`, for example as "5 min ago" or "in 3 h".

    A time up to two seconds in the future is shown as "just now", to allow for clock skew.
    """
    seconds = int((now - timestamp).total_seconds())
    if seconds < -2:
        return _("in %(span)s") % {"span": format_duration(-seconds)}
    if seconds > 0:
        return _("%(span)s ago") % {"span": format_duration(seconds)}
    return _("just now")


@register.simple_tag
def relative_time(timestamp: datetime | None, now: datetime) -> SafeString | str:
    """Render a relative time, with the UTC timestamp as its tooltip. times.js keeps it up to date."""
    if timestamp is None:
        return "–"
    utc = timestamp.astimezone(UTC)
    tooltip = f"{utc:%Y-%m-%d %H:%M:%S} UTC"
    return format_html(_TIME_HTML, "ago", utc.isoformat(), tooltip, ago(timestamp, now))


@register.simple_tag
def absolute_time(timestamp: datetime) -> SafeString:
    """Render a UTC timestamp. times.js converts it to the viewer's time zone."""
    utc = timestamp.astimezone(UTC)
    tooltip = f"{utc:%Y-%m-%d %H:%M:%S.%f} UTC"
    text = f"{utc:%Y-%m-%d %H:%M:%S} UTC"
    return format_html(_TIME_HTML, "clock", utc.isoformat(), tooltip, text)


@register.inclusion_tag("deadletters/components/state_chip.html")
def status_chip(status: int) -> dict[str, Any]:
    """Render a letter's recovery status."""
    return {"css_class": f"state-{_STATUS_SLUGS[status]}", "label": RecoveryStatus(status).label}


@register.filter
def wait_class(wait: Any) -> str:
    """Return the CSS class that colours the status of waiting letters. `wait` has a `DecisionKind` as its `kind`."""
    return _WAIT_CLASSES.get(wait.kind, "")


@register.filter
def wait_label(wait: Any) -> str:
    """Return the words that start the status of waiting letters. `wait` has a `decision` and a `kind`."""
    if wait.decision is Decision.RECOVERY_PAUSED:
        return _("Recovery paused")
    if wait.kind is not DecisionKind.SUSPENDED:
        return str(wait.kind.label)
    if wait.decision is Decision.HELD:
        return _("Held")
    if wait.decision is Decision.RUN_PAUSED:
        return _("Run paused")
    return _("Muted")


@register.simple_tag
@lru_cache(maxsize=128)
def icon(name: str) -> SafeString:
    """Render a decorative icon. Cached because list rows repeat the same icons."""
    # Remove the template's line breaks, which would show as a space before punctuation or in a button's text.
    return SafeString(
        strip_spaces_between_tags(render_to_string("deadletters/components/icon.html", {"name": name}).strip())
    )


@register.filter
def failure_label(letter: DeadLetter) -> str:
    """Return a short label that says why a letter failed, such as "No attempts left".

    The label comes from the first of these fields that has a known value:

    - `source_reason`: The reason that the source, such as a broker, reported.
    - `failure_reason`: The classification of the error.
    - `cause`: The reason why the message was dead-lettered.
    """
    if letter.source_reason:
        return get_reason_title(letter.source_reason)
    if letter.failure_reason not in (FailureReason.NONE, FailureReason.UNKNOWN):
        return get_title(reason_name(letter.failure_reason))
    return str(_SHORT_CAUSE_LABELS.get(letter.cause or "", _("No reason recorded")))


register.filter(described)
register.simple_tag(list_shown_queues, name="shown_queues")
register.filter(display_name)
register.filter(group_title)
register.filter(letter_count)
register.filter(short_build)
register.filter(source_label)
register.filter("label", stringfilter(get_label))


@register.filter
def cause_remark(letter: DeadLetter) -> str:
    """Return a sentence that explains why the message was dead-lettered, or "" if `failure_label` already says it."""
    unclassified = (FailureReason.NONE, FailureReason.UNKNOWN, FailureReason.MAX_ATTEMPTS_EXCEEDED)
    if letter.source_reason or (letter.cause == "attempts_exhausted" and letter.failure_reason in unclassified):
        return ""
    return str(_CAUSE_LABELS.get(letter.cause or "", _("The source did not record a reason.")))


# Matches "billing.errors." in "billing.errors.CardDeclined: Expired". The lookahead requires a capitalised class name,
# optionally with a code in square brackets, and then a colon or the end of the line.
register.filter(without_module)


@register.filter
def module_prefix(line: str) -> str:
    """Return the part of an error line that `without_module` removes."""
    return line.removesuffix(without_module(line))


@register.inclusion_tag("deadletters/components/note_items.html", takes_context=True)
def note_items(context: template.Context, own: Sequence[Note], related: Sequence[Note] = ()) -> dict[str, Any]:
    """Render a page's own notes and the notes from `get_related_notes` as one list, newest first.

    Beyond `SHOWN_NOTES`, notes are folded away. The newest note of each group, subject and letter is always shown, so
    that a discussion on one of them cannot hide a warning on another.
    """
    own, related = own or (), related or ()
    notes = sorted({*own, *related}, key=lambda note: (note.written_at, note.pk), reverse=True)
    newest = {(note.group_id, note.subject_key, note.dead_letter_id): note for note in reversed(notes)}.values()
    shown = set(sorted(notes, key=lambda note: note not in newest)[: max(SHOWN_NOTES, len(newest))])
    # The `total` of the related notes includes the page's own notes, unless the query has excluded those.
    listed_count = len(related) if set(own).isdisjoint(related) else len(notes)
    return {
        "shown": [note for note in notes if note in shown],
        "folded": [note for note in notes if note not in shown],
        "omitted_count": getattr(related[0], "total", 0) - listed_count if related else 0,
        "own": set(own),
        **{name: context.get(name) for name in ("letter", "request", "can_add_note", "can_purge_notes")},
        "now": context["now"],
    }


@register.filter
def masked(text: str | None) -> str:
    """Mask secrets in a text and truncate it to MAX_ERROR characters."""
    return mask_and_truncate(text or "", MAX_ERROR)


def shorten(text: str, limit: int) -> str:
    """Truncate like `truncatechars`, with a fast path for short ASCII text."""
    return text if len(text) <= limit and text.isascii() else Truncator(text).chars(limit)


@register.filter
def exception_chain(text: str | None, diagnostics: Diagnostics | None = None) -> Sequence[ChainedException]:
    """Mask an error text and split it into its chained exceptions. `diagnostics` must be masked already."""
    chain = split_traceback(escape_controls(masked(text)), conf().in_app_paths)
    if diagnostics:
        place_frames(chain, diagnostics.frames)
    return chain


_RELATION_LABELS = {
    Relation.CAUSE: gettext_lazy("Directly caused by"),
    Relation.CONTEXT: gettext_lazy("Raised while handling"),
    Relation.INNER: gettext_lazy("Caused by"),
    Relation.MEMBER: gettext_lazy("Member of the exception group"),
}


@register.filter
def relation_label(relation: Relation) -> str:
    """Return the heading shown between two exceptions of a chain, such as "Directly caused by"."""
    return str(_RELATION_LABELS[relation])


@register.simple_tag
def filter_query(filters: ListFilter, **changes: Any) -> str:
    """Return the filter's query string with some parameters replaced."""
    return filters.query(**{name: str(value) for name, value in changes.items()})


@register.filter
def run_starter(run: RecoveryRun) -> str:
    """Return the name of the operator who started a run. For an automatic run, return the label of its kind."""
    return display_name(run.actor) if run.kind == RunKind.MANUAL else run.get_kind_display()


@register.simple_tag
def group_status_chip(group: FailureGroup) -> str:
    """Render a group's state, such as "New" or "Resolved", as a small label. An ongoing group gets no label."""
    if group.state == GroupState.ONGOING:
        return ""
    label = str(GroupState(group.state).label)
    if group.state == GroupState.FIXED:
        label = _("Resolved in build %(build)s") % {"build": display_name(group.fixed_in_generation or "")}
    context = {"css_class": f"group-{group.state}", "label": label}
    return render_to_string("deadletters/components/state_chip.html", context)


@register.simple_tag
def mute_label(until: datetime) -> str:
    """Describe when a group stops being muted."""
    return _("until %(time)s") % {"time": dates.format_with_utc(until, get_current_timezone())}


@register.filter
def status_counts(counts: Mapping[int, int]) -> Sequence[tuple[str, int, int]]:
    """Return a (name, status, count) tuple for every recovery status, including those with no letters.

    The name, such as "open", is the value that selects the status in the letter list's filter.
    """
    return [(name, status, counts.get(status, 0)) for name, status in STATUSES.items()]


@register.filter
def source_slug(source: str) -> str:
    """Return the name that URLs use for a letter's `source_table`, such as "inbox" for "wh_inbox"."""
    return next((name for name, table in SOURCES.items() if table == source), source)


@register.filter
def capped(number: int, cap: int = MAX_COUNTED) -> str:
    """Format a count with thousands separators. A count above `cap` is shown as, for example, "10,000+"."""
    return f"{cap:,}+" if number > cap else f"{number:,}"


@register.filter
def thousands(number: int) -> str:
    """Format a count with thousands separators."""
    return f"{number:,}"


@register.simple_tag(takes_context=True)
def bulk_actions(context: template.Context, status: str = "") -> list[Action]:
    """Return the bulk actions that apply to letters with `status`, such as "open", and that the user may use.

    An empty `status` stands for letters with any status.
    """
    return [
        action
        for action in BULK_ACTIONS.values()
        if action.has_button_for(STATUSES.get(status)) and has_permission(context["request"].user, action.permission)
    ]


@register.inclusion_tag("deadletters/components/subject_link.html")
def subject_link(subject_type: str, subject_id: str) -> dict[str, str]:
    """Render a subject, such as an order, as a link to its dashboard page.

    A subject whose ID contains a secret is shown masked and without a link, because the URL would reveal the ID.
    """
    masked_id = mask_subject(subject_type, subject_id)
    url = get_subject_url(subject_type, subject_id)
    return {"type": display_name(subject_type), "id": display_name(masked_id), "url": url}


@register.filter
def subject_and_task(row: Any) -> SafeString:
    """Name a letter by its masked first subject and its task, such as "order 42 · shop.SendReceipt".

    `row` has a `message_type` and the annotations of `select_first_subject`.
    """
    names = [display_name(row.message_type)]
    if row.first_subject_type:
        subject_id = mask_subject(row.first_subject_type, row.first_subject_id)
        names.insert(0, f"{shorten(display_name(row.first_subject_type), 30)} {display_name(subject_id)}")
    return format_html_join(" · ", "<bdi>{}</bdi>", ([shorten(name, 80)] for name in names))


@register.inclusion_tag("deadletters/components/object_link.html", takes_context=True)
def object_link(context: template.Context, subject_type: str, subject_id: str, css_class: str = "") -> dict[str, str]:
    """Render a link from a subject, such as an order, to its page outside the dashboard.

    The URL comes from the `SUBJECT_LINKS` setting. If the setting has none, the link goes to the Django admin.
    """
    request = context["request"]
    with use_host_language(request):
        url = links.get_object_url(subject_type, subject_id) or get_admin_url(request, subject_type, subject_id)
    return {"url": url, "type": subject_type, "css_class": css_class}


@register.inclusion_tag("deadletters/components/web_link.html")
def web_link(text: str) -> dict[str, Any]:
    """Render an HTTP(S) URL as a link. Other text, and URLs that contain secrets, are shown as masked text."""
    label = mask_text(text)
    has_secret = label != text
    is_url = not has_secret and bool(re.match(r"https?://[^\s]+$", text, re.IGNORECASE))
    return {"text": label, "is_url": is_url}


@register.simple_tag
def title_prefix() -> str:
    """Return the prefix that puts the environment's name into each page title, or "" if no name is configured."""
    return conf().title_prefix


@register.inclusion_tag("deadletters/components/environment.html")
def environment_banner() -> dict[str, str]:
    """Render a banner with the name of the environment, such as "staging", if a name is configured."""
    return {"name": conf().environment}


@register.simple_tag
def nav_section(request: HttpRequest) -> str:
    """Return the navigation entry to highlight, which depends on the first path segment below the dashboard's root."""
    segment = request.path.removeprefix(reverse("deadletters:overview")).partition("/")[0]
    entries = {"": "overview", "groups": "letters", "subject": "subjects", "runs": "recovery", "policies": "recovery"}
    return entries.get(segment, segment)
