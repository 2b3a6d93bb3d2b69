"""Template tags for the letter list and its rows.

A page has up to 100 rows, which often differ in little more than their IDs. To render them quickly, `describe_rows`
computes their values in Python and reuses those that repeat, and `once_per` reuses their HTML.
"""

from collections.abc import Callable, Sequence
from functools import cache
from operator import attrgetter
from typing import Any, NamedTuple, cast
from urllib.parse import urlencode
from uuid import UUID

from django import template
from django.template.base import FilterExpression, Parser, Token
from django.urls import reverse
from django.utils.html import escape, format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from deadletters.base.filters import LetterFilter
from deadletters.base.labels import display_name, letter_count
from deadletters.letters.actions import ACTIONS, TRIAGE_COLUMNS, get_buttons
from deadletters.letters.queries.counts import LetterCount
from deadletters.letters.queries.rows import LetterRow, get_newest_rows
from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from deadletters.templatetags.deadletters import relative_time
from deadletters.web.common.http import get_list_url
from queues.core.error_lines import without_module
from queues.masking.text import mask_subject

register = template.Library()

_get_triage_key = attrgetter("source_table", *TRIAGE_COLUMNS)
"""Returns a tuple of the fields that determine a letter's status and actions, for use as a cache key."""


class _OncePerNode(template.Node):
    """The node of the `once_per` tag. It caches its output by key while the template is being rendered."""

    def __init__(self, key: FilterExpression, nodelist: template.NodeList) -> None:
        self.key = key
        self.nodelist = nodelist

    def render(self, context: template.Context) -> str:
        key: Any = (self, self.key.resolve(context))
        if key not in context.render_context:
            context.render_context[key] = self.nodelist.render(context)
        return cast(str, context.render_context[key])


@register.tag
def once_per(parser: Parser, token: Token) -> template.Node:
    """Render a block once for each distinct value of the argument, and reuse the HTML when that value recurs.

    Use it in a loop, as `{% once_per row.status %}…{% endonce_per %}`. The block's output must depend only on the
    argument.
    """
    nodelist = parser.parse(["endonce_per"])
    parser.delete_first_token()
    return _OncePerNode(parser.compile_filter(token.split_contents()[1]), nodelist)


class _Status(NamedTuple):
    """The values of a row's status. As a tuple it is hashable, so it can be the argument of `once_per`."""

    value: int
    note: str
    owner: str | None

    @property
    def is_open(self) -> bool:
        return self.value == RecoveryStatus.PENDING


def letter_name(row: LetterRow) -> str:
    """Return the masked name that starts a letter's row: its first subject, such as "order 42", or else its task."""
    if row.subject is None:
        return display_name(row.letter.message_type)
    return f"{display_name(row.subject.type)} {display_name(mask_subject(row.subject.type, row.subject.id))}"


@register.filter
def letter_cell(row: LetterRow) -> SafeString:
    """Return `letter_name` as HTML for a narrow cell, which cuts off a long subject type before it cuts off the ID."""
    if row.subject is None or len(row.subject.type) <= 8:  # The type keeps about this width in any case.
        return escape(letter_name(row))
    parts = display_name(row.subject.type), display_name(mask_subject(row.subject.type, row.subject.id))
    return format_html('<span class="long-subject"><bdi>{}</bdi> <bdi>{}</bdi></span>', *parts)


@register.filter
def with_letter_names(pairs: Sequence[tuple[UUID, object]]) -> list[tuple[UUID, str, object]]:
    """Insert each letter's name into pairs of a letter's ID and a value. Deleted letters are left out."""
    names = {row.letter.pk: letter_name(row) for row in get_newest_rows(dict(pairs), len(pairs))}
    return [(letter_id, names[letter_id], value) for letter_id, value in pairs if letter_id in names]


@register.simple_tag(takes_context=True)
def describe_rows(context: template.Context, rows: Sequence[LetterRow]) -> list[dict[str, Any]]:
    """Return a dictionary of masked display values for each row of the letter list, for `letters/_rows.html`.

    Values that several rows have in common, such as their actions, are computed only once.
    """
    user = context["request"].user
    now = context["now"]
    filters = context.get("filters")
    # The result of an action. It is set only when a single row is rendered again after that action.
    message = context.get("row_message")
    # The `in` parameter tells a letter's page which filtered list the user came from.
    query = f"?{urlencode({'in': filters.query()})}" if filters else ""
    detail_url = _reverse_for_any_id("letter_detail")
    action_url = _reverse_for_any_id("letter_row_action")
    # These caches last for one call, and save repeating the work for rows that have the same values.
    get_name = cache(lambda text: escape(display_name(text)))
    triage_by_key: dict[object, dict[str, Any]] = {}
    described = []
    for row in rows:
        letter = row.letter
        letter_id = str(letter.pk)
        key = _get_triage_key(letter)
        if key not in triage_by_key:
            triage_by_key[key] = _describe_triage(letter, user)
        described.append(
            {
                "id": escape(letter_id),  # Escaped once here, rather than at each use in the template.
                "version": str(letter.row_version),
                "url": detail_url(letter_id) + query,
                "action_url": escape(action_url(letter_id)),
                "error": get_name(without_module(letter.error_line)) if letter.error_line else _("No error message"),
                "name": escape(letter_name(row)),
                "cell": letter_cell(row),
                "type": get_name(letter.message_type) if row.subject else "",
                "repeated": _("Failed again") if _has_failed_again(letter) else "",
                "message": message,
                "time": relative_time(letter.dead_lettered_at, now),
                **triage_by_key[key],
            }
        )
    return described


def _reverse_for_any_id(name: str) -> Callable[[str], str]:
    """Return a function that builds the URL of the view `name` from a letter's ID.

    The function only joins strings, which is much faster than calling `reverse()` for every row.
    """
    placeholder = str(UUID(int=0))
    start, _id, end = reverse(f"deadletters:{name}", args=[placeholder]).rpartition(placeholder)
    return lambda letter_id: start + letter_id + end


def _describe_triage(letter: DeadLetter, user: Any) -> dict[str, Any]:
    """Return the display values for a letter's status, its Recover button and its menu of actions.

    The menu lists the actions that the user may apply with one click. Actions that need a reason or other input are
    left out.
    """
    actions = [
        action
        for action in get_buttons(letter)
        if not (action.fields or action.needs_reason) and action.is_permitted(user, letter)
    ]
    return {
        "status": _Status(letter.recovery_status, _get_status_note(letter), letter.owner),
        "can_recover": ACTIONS["recover"].applies_to(letter) and ACTIONS["recover"].is_permitted(user, letter),
        "menu": tuple((action.name, str(action.label), str(action.description), action.key) for action in actions),
    }


def _get_status_note(letter: DeadLetter) -> str:
    """Return a remark to show with a letter's status, such as "Hold if it fails", or "" if there is none."""
    if letter.recovery_status == RecoveryStatus.HELD and letter.held_by_group:
        return _("With its group")
    # During a recovery, `operator_disposition` is what an operator wants to happen if the recovery fails.
    is_recovering = letter.recovery_status == RecoveryStatus.RECOVERING
    if is_recovering and letter.operator_disposition == Disposition.HOLD_INDEFINITELY:
        return _("Hold if it fails")
    if is_recovering and letter.operator_disposition == Disposition.MARK_PERMANENTLY_FAILED:
        return _("Give up if it fails")
    return ""


@register.simple_tag
def list_url(filters: LetterFilter, **changes: object) -> str:
    """Return the URL of the letter list, with some of the filter's parameters replaced."""
    return get_list_url(filters, **{name: str(value) for name, value in changes.items()})


@register.simple_tag
def list_url_without(filters: LetterFilter, name: str) -> str:
    """Return the URL of the letter list without one of the filter's terms."""
    return get_list_url(filters, **{name: ""})


@register.filter
def total_label(count: LetterCount | None) -> str:
    """Format a letter count as "1,200", or as "10,000+" if counting stopped early. Return "" if counting failed."""
    if count is None:
        return ""
    # A capped count stops at one more than its limit.
    return f"{count.total - 1:,}+" if count.is_capped else f"{count.total:,}"


@register.filter
def may_have_recoverable(count: LetterCount | None) -> bool:
    """Return True if the counted letters may include open or held ones, which can be recovered.

    The result is also True if counting failed (`count` is None) or stopped at its limit.
    """
    return count is None or count.is_capped or count.recoverable > 0


@register.filter
def recover_all_label(count: LetterCount | None, filters: LetterFilter) -> str:
    """Return the label of the button that recovers all matching letters, with the number that its run would send."""
    if count is None or count.is_capped or not count.is_recoverable_exact:
        return _("Recover all matching")
    number = count.recoverable if filters.status == "held" else count.recoverable - count.held
    return _("Recover %(letters)s") % {"letters": letter_count(number)} if number else _("Review held letters")


def _has_failed_again(letter: DeadLetter) -> bool:
    """Return True if the message has been dead-lettered more than once, and is not recovered now."""
    return letter.occurrence_count > 1 and letter.recovery_status != RecoveryStatus.RECOVERED
