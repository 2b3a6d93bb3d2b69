"""Every component in every state on one page, for those who build pages; only with DEBUG."""

from datetime import datetime
from types import SimpleNamespace
from typing import Any

from django.conf import settings
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.views.decorators.http import require_safe

from deadletters.core.sections import Section, SectionError
from deadletters.filters import ITEM_STATES, LIVE_STATES, LetterFilter
from deadletters.groups.queries import trends
from deadletters.models import RecoveryStatus
from deadletters.recovery.preview import Preview
from deadletters.recovery.progress import Progress
from deadletters.recovery.queries.preview import Unsendable
from deadletters.standalone.demo import patternstates as states
from deadletters.web.common.session import JustDone


@require_safe
def patterns(request: HttpRequest) -> HttpResponse:
    """Show the components; 404 without DEBUG."""
    if not settings.DEBUG:
        raise Http404
    now = timezone.now()
    context = {"now": now, **_of_lists(now), **_of_groups(request, now), **_of_runs(now), **_of_overview(now)}
    return render(request, "deadletters/patterns.html", context)


def _of_lists(now: datetime) -> dict[str, Any]:
    rows = states.letter_rows(now)
    return {
        "perms": states.RIGHTS,
        "no_rights": states.NO_RIGHTS,
        "statuses": RecoveryStatus.values,
        "live_states": tuple(LIVE_STATES),
        "numbers": {status: 40**status for status in RecoveryStatus.values},
        "filters": LetterFilter(status="open", type="shop.PlaceOrder"),
        "everything": LetterFilter(),
        "rows": rows,
        "stay": JustDone(ids=frozenset({rows[2].letter.pk}), said="Held by you just now."),
        "totals": {name: Section(name="letters_count", value=total) for name, total in states.TOTALS.items()},
        "uncounted": Section(name="letters_count", value=None, trouble=SectionError.SLOW),
        "suggested": states.SUGGESTED,
        "regions": [Section(name="sources", value=None, trouble=trouble) for trouble in SectionError],
        "notes": states.notes(now),
        "lost": states.unsent(),
        "timelines": states.timelines(now),
        "long": states.LONG * 3,
    }


def _of_groups(request: HttpRequest, now: datetime) -> dict[str, Any]:
    groups = states.groups(now)
    return {
        "groups": groups,
        "group_page": SimpleNamespace(rows=states.group_rows(now)),
        "menus": {
            "nobody's": (groups[1], 312, 0),
            "yours, held, quiet and resolved": (states.held_group(now, request.user.get_username()), 0, 316),
        },
        "hours": states.HOURS,
        "trend": states.chart(states.HOURS, now),
        "span": trends.SPANS["24h"],
        "spans": tuple(trends.SPANS.values()),
    }


def _of_runs(now: datetime) -> dict[str, Any]:
    waiting = Progress(state="ready", counts={"waiting": 60})
    return {
        "items": {state: 60 // (place + 1) for place, state in enumerate(ITEM_STATES)},
        "run_rows": states.run_rows(now),
        "progress": waiting,
        "nothing_waits": Progress(state="ready", counts={}),
        "previews": {
            "all go": _preview(now, changed=0, held=0),
            "some are held": _preview(now, changed=3, held=20),
            "not known yet": None,
        },
    }


def _of_overview(now: datetime) -> dict[str, Any]:
    asked = SimpleNamespace(span=trends.SPANS["24h"], since=now)
    return {"parts": states.parts(now), "asked": asked}


def _preview(now: datetime, *, changed: int, held: int) -> Preview:
    return Preview(
        sources=None,
        types=None,
        targets=None,
        ages=None,
        streams=None,
        unsendable=Unsendable(changed=changed, held=held),
        samples=None,
        risks=(),
        looked_at=None,
        now=now,
    )
