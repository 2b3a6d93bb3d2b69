"""Build the template context of a run's review, the page that an operator reads before starting the run.

The review has three parts: a preview of the letters and of the risks of sending them, the notes that operators have
left on those letters, and the start form.
"""

from collections import Counter
from functools import cache
from typing import Any
from uuid import UUID

from django.http import HttpRequest

from deadletters.base.display.sections import load_section
from deadletters.contents.payloads.patches import Patch
from deadletters.groups.queries import lookup
from deadletters.models import FailureGroup, RecoveryRun
from deadletters.recovery import patching, services
from deadletters.recovery.forecast import get_forecast
from deadletters.recovery.preview import MAX_BREAKDOWN_ROWS, SECTION_TIMEOUT_SECONDS, build_preview, load_notes
from deadletters.web.recovery.forms import StartForm

MAX_INLINE_PREVIEW = 2_000
"""If a run has more letters than this, the browser loads its preview in a separate request."""
MAX_RISK_NAMES = 5
"""How many names, such as those of the affected queues, the preview lists for each risk."""
GROWTH_KEY = "deadletters_growth"
"""The session key of a list of [run id, growth] pairs. See `remember_growth`."""
MAX_OPEN_REVIEWS = 5
"""The number of runs for which the session remembers the growth."""


def remember_growth(request: HttpRequest, run_id: UUID, growth: dict[str, int] | None) -> None:
    """Remember in the session that a new run's filter matches more letters than the user saw in the letter list.

    The run's review page warns about this *growth*. Django's messages framework would show the warning on the very next
    page. That is too early for a large run, whose review appears only after a worker has selected its letters.

    `growth` has the letter counts "shown" (in the list), "total" (now) and "added" (the difference). If it is None,
    nothing is stored.
    """
    if growth:
        pairs = [*request.session.get(GROWTH_KEY, []), [str(run_id), growth]]
        request.session[GROWTH_KEY] = pairs[-MAX_OPEN_REVIEWS:]


def get_review_context(
    request: HttpRequest,
    run: RecoveryRun,
    *,
    letter_count: int,
    notes_page: int,
    form: StartForm | None,
    with_preview: bool,
) -> dict[str, Any]:
    """Return the template context that `recovery/review.html` needs in addition to `progress.get_run_context`.

    `form` is a rejected start form to show again, or None for a new form. `with_preview` includes the preview even if
    the run has more than `MAX_INLINE_PREVIEW` letters.
    """
    # The notes are loaded with the page even for a large run, because the user can press the start button at once.
    notes = load_notes(run, notes_page)
    if form is None:
        initial = {"row_version": run.row_version, "include_held": run.selects_held_letters}
        form = StartForm(initial=initial, letter_count=letter_count, run=run)
    form.set_run_notes(notes)
    growth_by_run = dict(request.session.get(GROWTH_KEY, []))

    context: dict[str, Any] = {
        "form": form,
        "notes": notes,
        "group_notes": notes.on_groups if notes else None,
        "growth": growth_by_run.get(str(run.pk)),
        # The names of the run's sources that do not report successes. Of several identical calls, the run can send only
        # the newest, but that option does not work in these sources. The value is a function, so that the query runs
        # only if the template needs it.
        "unconfirmed_sources": cache(lambda: services.describe_unconfirmed_calls(run)),
    }
    patching.limit_to_viewer(run, request.user)
    if with_preview or letter_count <= MAX_INLINE_PREVIEW:
        context |= get_preview_context(run) | get_forecast_context(run, form)
    if run.patch and not context.get("dry_run"):
        context["dry_run"] = patching.dry_run(run, Patch(run.patch))
    return context


def get_forecast_context(run: RecoveryRun, form: StartForm) -> dict[str, object]:
    """Return the template context for what the run would send with the form's options. It is empty if a query fails.

    The number of letters is also put on `run`, for its title, but is not saved.
    """
    plan = form.get_skip_plan()
    forecast = load_section("forecast", lambda: get_forecast(run, plan), seconds=SECTION_TIMEOUT_SECONDS).value
    if forecast is None:
        return {}
    run.snapshot_size = forecast.count
    return {"forecast": forecast, "dry_run": forecast.dry_run}


def get_preview_context(run: RecoveryRun) -> dict[str, Any]:
    """Return the template context of a run's preview, including the failure groups that the preview links to."""
    preview = build_preview(run.pk)
    errors = preview.errors or ()
    shown_errors = errors[:MAX_BREAKDOWN_ROWS]

    # Load the groups of all the fingerprints that the page shows, in one lookup.
    fingerprints: list[str] = []
    for risk in preview.risks:
        if risk.key == "failing_now":  # The names of this risk are error fingerprints.
            fingerprints.extend(risk.names[:MAX_RISK_NAMES])
    fingerprints.extend(error.fingerprint for error in shown_errors)
    groups = lookup.get_groups_by_fingerprint(fingerprints)

    # Several fingerprints can belong to one group, so add up their counts.
    letters_by_group: Counter[FailureGroup] = Counter()
    for error in shown_errors:
        if error.fingerprint in groups:
            letters_by_group[groups[error.fingerprint]] += error.count

    # Pair each name of a risk with the group to link to. The group is None for a name that is no fingerprint.
    risks = []
    for risk in preview.risks:
        if risk.key == "stream_blocked":  # The forecast lists these letters with the others that are skipped.
            continue
        names_with_groups = [(name, groups.get(name)) for name in risk.names[:MAX_RISK_NAMES]]
        risks.append((risk, names_with_groups))

    return {
        "preview": preview,
        "group_counts": letters_by_group.most_common(),
        # The number of letters whose error is not among the listed groups.
        "other_errors": sum(error.count for error in errors) - letters_by_group.total(),
        "risks": risks,
        "now": preview.now,
    }
