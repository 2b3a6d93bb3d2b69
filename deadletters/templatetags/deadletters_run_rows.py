"""The rows of lists of recovery runs, drawn here for the reason that those of letters are."""

from collections.abc import Mapping
from datetime import datetime

from django import template
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from deadletters.core.labels import display_name
from deadletters.models import RecoveryRun, RunKind
from deadletters.recovery.queries.runs import RunRow
from deadletters.templatetags.deadletters import icon, masked, object_url, relative_time, thousands
from deadletters.templatetags.deadletters_runs import meter, meter_drawn, run_kind, run_state, run_title, took
from deadletters.templatetags.markup import fill

register = template.Library()


@register.simple_tag
def run_labels() -> Mapping[str, str]:
    """Return what all rows say: looked up once, not in each of them."""
    return {"letters": _("Letters"), "took": _("Took"), "build": _("build")}


_ROW = """
<tr data-row>
  <td class="state-cell">{state}</td>
  <td class="what">
    <a href="{page}" title="{title}">{title}</a>
    <span class="type">{kind}: {actor}{build}</span>
    {why}
  </td>
  <td class="meter-cell">{meter}</td>
  <td class="number" data-caption="{letters_name}">{letters}</td>
  <td class="number" data-caption="{took_name}">{took}</td>
  <td class="number died">{made}</td>
</tr>"""


@register.simple_tag
def run_row(row: RunRow, labels: Mapping[str, str], now: datetime) -> SafeString:
    """Draw the row of a run."""
    run = row.run
    return fill(
        _ROW,
        state=run_state(run),
        page=object_url("run_detail", run.run_id),
        title=fill("{}", run_title(run, row.group)),
        kind=run_kind(run),
        actor=display_name(run.actor),
        build=f" · {labels['build']} {display_name(run.generation)}"
        if run.generation and run.kind != RunKind.REPLAY
        else "",
        why=_why(run),
        meter=meter_drawn(meter(row.totals, 300, 12), small=True),
        letters_name=labels["letters"],
        letters="–" if run.snapshot_size is None else thousands(run.snapshot_size),
        took_name=labels["took"],
        took=took(run, now) or "–",
        made=relative_time(run.created_at, now),
    )


def _why(run: RecoveryRun) -> SafeString | str:
    """Say why a run ended before its end, else why a person began it."""
    if run.stop_reason:
        return fill('<span class="error-line">{}</span>', masked(run.stop_message))
    return fill('<span class="note-line">{}{}</span>', icon("note"), masked(run.reason)) if run.reason else ""
