"""Template tags for the letter list and its rows."""

from collections.abc import Sequence
from typing import Any, cast

from django import template
from django.template.base import FilterExpression, Parser, Token
from django.utils.translation import gettext as _

from deadletters.core.labels import letter_count
from deadletters.filters import LetterFilter
from deadletters.letters.actions import ACTIONS, TRIAGE_COLUMNS, Action, get_buttons
from deadletters.letters.queries.counts import LetterCount
from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from deadletters.web.common.http import get_list_url

register = template.Library()


class _OncePerNode(template.Node):
    def __init__(self, keys: Sequence[FilterExpression], nodelist: template.NodeList) -> None:
        self.keys, self.nodelist = keys, nodelist

    def render(self, context: template.Context) -> str:
        fragments: Any = context.get("fragments", {})
        key = (self, *(expression.resolve(context) for expression in self.keys))
        if key not in fragments:
            fragments[key] = self.nodelist.render(context)
        return cast(str, fragments[key])


@register.tag
def once_per(parser: Parser, token: Token) -> template.Node:
    """Render a block once for each combination of its arguments, which must be all that the block depends on.

    The rows of a list are mostly alike, and rendering them takes most of its time. The results are kept in the context
    variable `fragments`; see `new_fragments`.
    """
    nodelist = parser.parse(["endonce_per"])
    parser.delete_first_token()
    return _OncePerNode([parser.compile_filter(bit) for bit in token.split_contents()[1:]], nodelist)


@register.simple_tag
def new_fragments() -> dict[object, str]:
    """Return an empty store for `once_per`."""
    return {}


@register.filter
def failure_key(letter: DeadLetter) -> tuple[object, ...]:
    """Return the values that a row shows below its error."""
    origin = (letter.message_type, letter.source_table, letter.destination, letter.perspective_name)
    return (*origin, letter.failure_reason, letter.source_reason, letter.cause, letter.occurrence_count)


@register.filter
def triage_key(letter: DeadLetter) -> tuple[object, ...]:
    """Return the values that decide a row's status and actions."""
    return (letter.source_table, *(getattr(letter, name) for name in TRIAGE_COLUMNS))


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
    """Return "1,200", or "10,000+" if counting stopped early. Returns "" if counting failed."""
    if count is None:
        return ""
    return f"{count.total - 1:,}+" if count.is_capped else f"{count.total:,}"


@register.filter
def may_have_recoverable(count: LetterCount | None) -> bool:
    """Return False only if a complete count found no open or held letter."""
    return count is None or count.is_capped or count.recoverable > 0


@register.filter
def recover_all_label(count: LetterCount | None) -> str:
    """Return the label of the button that recovers all matches. It contains a number only if that number is exact."""
    if count is None or count.is_capped or not count.is_recoverable_exact:
        return _("Recover all matching")
    return _("Recover %(letters)s") % {"letters": letter_count(count.recoverable)}


@register.simple_tag(takes_context=True)
def can_recover(context: template.Context, letter: DeadLetter) -> bool:
    return ACTIONS["recover"].applies_to(letter) and ACTIONS["recover"].is_permitted(context["request"].user, letter)


@register.filter
def is_recovering(letter: DeadLetter) -> bool:
    return letter.recovery_status == RecoveryStatus.RECOVERING


@register.simple_tag(takes_context=True)
def row_actions(context: template.Context, letter: DeadLetter) -> Sequence[Action]:
    """Return the triage actions without input that the user can apply to a letter."""
    user = context["request"].user
    return [action for action in get_buttons(letter) if not action.fields and action.is_permitted(user, letter)]


@register.filter
def status_note(letter: DeadLetter) -> str:
    """Describe an operator's decision that the status alone does not show. Returns "" if there is none."""
    if letter.recovery_status == RecoveryStatus.HELD and letter.held_by_group:
        return _("With its group")
    if is_recovering(letter) and letter.operator_disposition == Disposition.HOLD_INDEFINITELY:
        return _("Hold if it fails")
    if is_recovering(letter) and letter.operator_disposition == Disposition.MARK_PERMANENTLY_FAILED:
        return _("Give up if it fails")
    return ""
