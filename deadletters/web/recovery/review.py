"""The context of a run's review, where an operator reads the preview and the notes before starting the run."""

from collections import Counter
from functools import cache
from typing import Any
from uuid import UUID

from django.http import HttpRequest

from deadletters.contents.payloads.patches import Patch
from deadletters.models import FailureGroup, RecoveryRun
from deadletters.recovery import patching, services
from deadletters.recovery.preview import MAX_BREAKDOWN_ROWS, build_preview, load_notes
from deadletters.triage.groups.queries import lookup
from deadletters.web.recovery.forms import StartForm

MAX_INLINE_PREVIEW = 2_000
"""The preview of a run with more letters loads after the page."""
MAX_RISK_NAMES = 5
"""The preview shows up to this number of names, such as those of queues, for each risk."""
GROWTH_KEY = "deadletters_growth"
"""The session key of a list of [run id, growth] pairs. See `remember_growth`."""
MAX_OPEN_REVIEWS = 5
"""The number of runs for which the session remembers the growth."""


def remember_growth(request: HttpRequest, run_id: UUID, growth: dict[str, int] | None) -> None:
    """Let the review warn that the run's filter matches more letters than the user saw.

    `growth` is the result of `selection.measure_growth`. Django's messages cannot carry the warning, because the review
    of a large run is shown only several requests later.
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
    """Return the context that `recovery/review.html` needs in addition to that of `get_run_context`."""
    # Unlike the preview, the notes never load after the page, because the start button is shown at once.
    notes = load_notes(run, notes_page)
    if form is None:
        # A run of only held letters would send nothing without `include_held`.
        selects_held_letters = run.scope.get("filter", {}).get("status") == "held"
        initial = {"row_version": run.row_version, "include_held": selects_held_letters}
        form = StartForm(initial=initial, letter_count=letter_count, run=run)
    form.set_run_notes(notes)
    growth_by_run = dict(request.session.get(GROWTH_KEY, []))

    context: dict[str, Any] = {
        "form": form,
        "notes": notes,
        "group_notes": notes.on_groups if notes else None,
        "growth": growth_by_run.get(str(run.pk)),
        # The template calls this function only if the run may have identical calls.
        "unconfirmed_sources": cache(lambda: services.describe_unconfirmed_calls(run)),
    }
    if with_preview or letter_count <= MAX_INLINE_PREVIEW:
        context |= get_preview_context(run)
    if run.patch:
        context["dry_run"] = patching.dry_run(run, Patch(run.patch))
    return context


def get_preview_context(run: RecoveryRun) -> dict[str, Any]:
    """Return the run's preview, with the failure groups to which `recovery/_preview.html` links."""
    preview = build_preview(run.pk)
    errors = preview.errors or ()
    shown_errors = errors[:MAX_BREAKDOWN_ROWS]

    fingerprints: list[str] = []
    for risk in preview.risks:
        if risk.key == "failing_now":  # The names of this risk are error fingerprints.
            fingerprints.extend(risk.names[:MAX_RISK_NAMES])
    fingerprints.extend(error.fingerprint for error in shown_errors)
    groups = lookup.get_groups_by_fingerprint(fingerprints)

    letters_by_group: Counter[FailureGroup] = Counter()
    for error in shown_errors:
        if error.fingerprint in groups:
            letters_by_group[groups[error.fingerprint]] += error.count

    risks = []
    for risk in preview.risks:
        names_with_groups = [(name, groups.get(name)) for name in risk.names[:MAX_RISK_NAMES]]
        risks.append((risk, names_with_groups))

    return {
        "preview": preview,
        "group_counts": letters_by_group.most_common(),
        "other_errors": sum(error.count for error in errors) - letters_by_group.total(),
        "risks": risks,
        "now": preview.now,
    }
