"""An address for every URL of the pages, with the rows that it names; only a new kind of id needs a line here."""

from collections.abc import Callable
from typing import Any

from django.db import connection
from django.urls import URLPattern, reverse

from deadletters import urls
from deadletters.groups import rollup
from deadletters.models import DeadLetter, FailureGroup, RecoveryRun, SavedView
from queues.core.payloads import EncodedPayload
from queues.models import InboxMessage, SourcePause
from tests.support.factories import create_letter, create_run
from tests.support.rows import insert_row

SECRET = "the secret of the letter"
"""Stands in the error of every letter and message, and in the reason of every run and pause, that is made here."""

QUERIES = {"subject_detail": "?type=order&id=42"}


def get_patterns() -> dict[str, URLPattern]:
    """Return every URL of the pages by its name."""
    return {str(pattern.name): pattern for pattern in urls.urlpatterns}


def get_url_params(name: str) -> list[str]:
    """Return what the URL names, by its names for it."""
    return list(get_patterns()[name].pattern.regex.groupindex)


def get_url(name: str, *named: Any) -> str:
    """Return the address of rows, given as such or by their keys; without any they are made where there are none."""
    given = [getattr(each, "pk", each) for each in named] or [VALUES[parameter]() for parameter in get_url_params(name)]
    here = reverse(f"deadletters:{name}", args=given)
    return here + QUERIES.get(name, "")


def letter() -> DeadLetter:
    return DeadLetter.objects.first() or create_letter(error=SECRET, subjects=[("order", "42")])


def group() -> FailureGroup:
    letter()
    rollup.roll_up()
    return FailureGroup.objects.all()[0]


def fingerprint() -> str | None:
    """Return a fingerprint that a group has."""
    group()
    return letter().error_fingerprint


def run() -> RecoveryRun:
    return RecoveryRun.objects.first() or create_run([letter()], reason=SECRET)


def version() -> int:
    """Return the number of a version of the letter's payload; it is edited for that, once."""
    about = letter()
    if not about.payloads.exists():
        encoded = EncodedPayload(json="{}", raw=None, size=2)
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT deadletters_edit_payload(%s, %s, %s::jsonb, NULL, %s, NULL, 'lea', '', 9)",
                [about.pk, about.row_version, encoded.json, encoded.size],
            )
    return 1


def pause() -> SourcePause:
    known = SourcePause.objects.first()
    return known or SourcePause.objects.create(source="wh_inbox", kind="source", paused_by="lea", reason=SECRET)


def message_id() -> Any:
    known = InboxMessage.objects.values_list("message_id", flat=True).first()
    return known or insert_row("wh_inbox", error=SECRET)


def view() -> SavedView:
    known = SavedView.objects.first()
    about = {"owner_id": "0", "owner": "lea", "page": "letters", "query": "status=open"}
    return known or SavedView.objects.create(name="night shift", is_shared=True, **about)


VALUES: dict[str, Callable[[], Any]] = {
    "name": lambda: "groups",  # a region of the overview
    "dead_letter_id": lambda: letter().pk,
    "number": version,
    "group_id": lambda: group().pk,
    "fingerprint": fingerprint,
    "run_id": lambda: run().pk,
    "source": lambda: "inbox",
    "message_id": message_id,
    "pause_id": lambda: pause().pk,
    "extension": lambda: "csv",
    "view_id": lambda: view().pk,
}
"""What a parameter of a URL is given."""
