"""The views that run or dead-letter many queued messages at once.

`confirm` determines the selected messages, and shows a confirmation page. The page submits them to `apply` as a signed
token (a `bulk.Selection`). Each request to `apply` processes one batch, and responds with a new token for the remaining
messages, until none are left.

The token also counts the results so far:

- `changed`: The action was applied to the message.
- `held`: The message failed and became a letter before Dead-letter reached it, so the action held that letter instead.
- `running`, `stopped`, `gone`: The message was skipped. A worker had claimed it, an operator had stopped it since the
  selection, or it had left the queue.
"""

from datetime import datetime
from typing import Any

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from django.views.decorators.http import require_POST
from django_htmx.http import HttpResponseClientRedirect

from deadletters.base.exceptions import error_message
from deadletters.base.filters import SOURCES, LetterFilter
from deadletters.live_queues import bulk
from deadletters.live_queues.queries.messages import get_messages
from deadletters.live_queues.queries.obstacles import OBSTACLES
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import get_list_url, wants_fragment
from deadletters.web.common.selection import SELECTED
from deadletters.web.live_queues.forms import BulkDeadLetterForm, BulkMessagesForm, SelectMessagesForm
from deadletters.web.live_queues.messages import FILTERS
from queues.core.sources import SHORT_NAMES

FORMS = {bulk.RUN_NOW: BulkMessagesForm, bulk.DEAD_LETTER: BulkDeadLetterForm}


@require_permission(*bulk.PERMISSIONS.values())
@require_POST
def confirm(request: HttpRequest, source: str) -> HttpResponse:
    """Determine the selected messages, and show a confirmation page with the action's effects. Nothing is changed.

    The selection is either the checked rows, or all the messages that match the list's filter at this moment.
    """
    form = SelectMessagesForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, " ".join(map(str, form.non_field_errors())) or _("The selection is invalid."))
    data = form.cleaned_data
    try:
        filters = FILTERS[source].parse(QueryDict(data["filter"]))
        scope = data["message"] if data["scope"] == SELECTED else filters
        preview = bulk.prepare(source=SOURCES[source], action=data["action"], scope=scope, user=request.user)
    except ValidationError as error:
        return invalid_request(request, error_message(error))
    selection = preview.selection
    context = {
        **_get_context(selection),
        "form": FORMS[selection.action](initial={"selection": selection.sign()}),
        "preview": preview,
        "filter_chips": () if data["scope"] == SELECTED else filters.chips(),
        "selected": get_messages(selection.source, preview.messages.ids),
        # The other messages that can run once the selected ones are out of their way.
        "released": get_messages(selection.source, preview.effects.released.ids),
        "cancel_url": f"{reverse('deadletters:message_list', args=[source])}?{filters.query()}",
    }
    return render(request, "deadletters/live_queues/bulk_confirm.html", context)


@require_permission(*bulk.PERMISSIONS.values())
@require_POST
def apply(request: HttpRequest) -> HttpResponse:
    """Apply the confirmed action to the next batch of the selected messages.

    If messages remain, render a progress page whose form htmx submits at once, to process the next batch. After the
    last batch, redirect with a summary of the results.
    """
    try:
        selection = bulk.Selection.unsign(request.POST.get("selection", ""))
    except ValidationError as error:
        return invalid_request(request, error_message(error))
    form = FORMS[selection.action](request.POST)
    if not form.is_valid():
        context: dict[str, object] = _get_context(selection) | {"form": form}
        return render(request, "deadletters/live_queues/bulk_confirm.html", context, status=form.status_code)

    reason = form.cleaned_data["reason"]
    selection = bulk.apply(selection, user=request.user, reason=reason)
    if selection.positions:  # The queue positions of the messages that remain.
        context = _get_context(selection) | {"token": selection.sign(), "reason": reason}
        template = "_bulk_progress.html" if wants_fragment(request) else "bulk_progress.html"
        return render(request, f"deadletters/live_queues/{template}", context)
    level = messages.WARNING if selection.running or selection.stopped or selection.obstacles else messages.SUCCESS
    messages.add_message(request, level, _describe_result(selection))
    url = _get_result_url(selection)
    return HttpResponseClientRedirect(url) if wants_fragment(request) else redirect(url)


def _get_context(selection: bulk.Selection) -> dict[str, Any]:
    count = selection.total
    source = SHORT_NAMES[selection.source]
    if selection.action == bulk.DEAD_LETTER:
        title = ngettext("Dead-letter %(count)s message", "Dead-letter %(count)s messages", count)
    else:
        title = ngettext("Run %(count)s message now", "Run %(count)s messages now", count)
    return {
        "title": title % {"count": f"{count:,}"},
        "selection": selection,
        "source": source,
        "cancel_url": reverse("deadletters:message_list", args=[source]),
        "now": datetime.fromisoformat(selection.selected_at),
    }


def _describe_result(selection: bulk.Selection) -> str:
    """Return the summary of a finished bulk action: how many messages it changed, and what happened to the rest."""
    changed = selection.changed
    if selection.action == bulk.DEAD_LETTER:
        summary = ngettext("Dead-lettered %(count)s message.", "Dead-lettered %(count)s messages.", changed)
    else:
        summary = ngettext("%(count)s message is due now.", "%(count)s messages are due now.", changed)
    sentences = [summary % {"count": f"{changed:,}"}]
    for code, count in selection.obstacles.items():
        waiting = ngettext("%(count)s still waits for %(obstacle)s.", "%(count)s still wait for %(obstacle)s.", count)
        sentences.append(waiting % {"count": f"{count:,}", "obstacle": OBSTACLES[code]})
    if selection.held:
        held = ngettext(
            "Held %(count)s that had already become a letter.",
            "Held %(count)s that had already become letters.",
            selection.held,
        )
        sentences.append(held % {"count": f"{selection.held:,}"})
        sentences.append(
            _("Such a letter delays the automatic recoveries of its stream until you recover it or give it up.")
        )
    if selection.stopped:
        stopped = _("Skipped %(count)s that an operator had stopped in the meantime.")
        sentences.append(stopped % {"count": f"{selection.stopped:,}"})
    if selection.running:
        sentences.append(_("Skipped %(count)s that a worker had claimed.") % {"count": f"{selection.running:,}"})
    if selection.gone:
        sentences.append(_("Skipped %(count)s that had left the queue.") % {"count": f"{selection.gone:,}"})
    return " ".join(sentences)


def _get_result_url(selection: bulk.Selection) -> str:
    """Return the URL to redirect to after the last batch.

    After Dead-letter, this is the list of the resulting letters, where the user can recover any that were selected by
    mistake. After Run now, or if no letters resulted, it is the queue's list of messages.
    """
    source = SHORT_NAMES[selection.source]
    has_letters = selection.action == bulk.DEAD_LETTER and (selection.changed or selection.held)
    if not has_letters:
        return reverse("deadletters:message_list", args=[source])
    # Filter by the cause "operator", which the action gives to the letters that it creates. Omit that filter if the
    # action has also held existing letters (`held`), because those have other causes and would be hidden.
    cause = "" if selection.held else "operator"
    return get_list_url(LetterFilter(status="held", cause=cause, source=source, since=selection.selected_at))
