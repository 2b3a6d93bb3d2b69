"""Build a working URL for any dashboard view, creating the sample rows that it refers to.

`get_url` takes the value of each path parameter from `PARAM_FACTORIES`. The factories, such as `letter` and `run`,
reuse an existing row or create one.
"""

from collections.abc import Callable
from typing import Any

from django.db import connection
from django.urls import URLPattern, reverse

from deadletters import urls
from deadletters.groups import rollup
from deadletters.models import DeadLetter, FailureGroup, Note, RecoveryPolicy, RecoveryRun, RemoteSource, SavedView
from deadletters.monitoring.schedules import entries, run_now
from queues.core.payloads import EncodedPayload
from queues.models import InboxMessage, SourcePause
from queues.store.controls import database_now
from tests.support.factories import create_letter, create_run
from tests.support.rows import insert_row
from tests.support.schedules import create_row

SECRET = "the secret of the letter"
"""A marker in the sample rows' errors and reasons, used to detect leaks to unauthorized users."""

# The query strings that some views require, by URL name.
REQUIRED_QUERIES = dict.fromkeys(("subject_detail", "subject_add_note", "subject_erase"), "?type=order&id=42")
REQUIRED_QUERIES["search"] = "?q=order"


def get_patterns() -> dict[str, URLPattern]:
    """Return the URL patterns by name."""
    return {str(pattern.name): pattern for pattern in urls.urlpatterns}


def get_url_params(name: str) -> list[str]:
    """Return the names of a URL's path parameters."""
    return list(get_patterns()[name].pattern.regex.groupindex)


def get_url(name: str, *objects: Any) -> str:
    """Return the URL of the dashboard view `name`.

    `objects` are the model instances or plain values for the path parameters. If none are given, sample rows are used,
    and are created if necessary.
    """
    if objects:
        args = [getattr(obj, "pk", obj) for obj in objects]
    else:
        args = [PARAM_FACTORIES[parameter]() for parameter in get_url_params(name)]
    url = reverse(f"deadletters:{name}", args=args)
    if name == "subject_recover":
        return f"{url}?type=order&id=42&letter={letter().pk}"
    return url + REQUIRED_QUERIES.get(name, "")


def letter() -> DeadLetter:
    return DeadLetter.objects.first() or create_letter(error=SECRET, subjects=[("order", "42")])


def group() -> FailureGroup:
    letter()
    rollup.roll_up()
    return FailureGroup.objects.all()[0]


def fingerprint() -> str | None:
    """Return the error fingerprint of the sample letter, after making sure that its group exists."""
    group()
    return letter().error_fingerprint


def run() -> RecoveryRun:
    return RecoveryRun.objects.first() or create_run([letter()], reason=SECRET)


def policy() -> RecoveryPolicy:
    """Return the second of two sample recovery policies, so that the view that moves a policy up can work."""
    values = {"source": "wh_inbox", "mode": "manual"}
    RecoveryPolicy.objects.get_or_create(message_type="by.Hand", defaults={**values, "name": "day"})
    return RecoveryPolicy.objects.get_or_create(message_type="shop", defaults={**values, "name": "night"})[0]


def version() -> int:
    """Make sure that the sample letter has a stored payload version, and return the version number 1."""
    sample = letter()
    if not sample.payloads.exists():
        encoded = EncodedPayload(json="{}", raw=None, size=2)
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT deadletters_save_payload(%s, %s::jsonb, NULL, %s, NULL, 'lea', '')",
                [sample.pk, encoded.json, encoded.size],
            )
    return 1


def pause() -> SourcePause:
    """Return the pause of one type. That of a whole queue would show its reason in a banner on every page."""
    fields = {"source": "wh_inbox", "kind": "type", "value": "shop.Paused", "paused_by": "lea", "reason": SECRET}
    return SourcePause.objects.first() or SourcePause.objects.create(**fields)


def message_id() -> Any:
    existing = InboxMessage.objects.values_list("message_id", flat=True).first()
    return existing or insert_row("wh_inbox", error=SECRET)


def note() -> Note:
    return letter().notes.first() or Note.objects.create(dead_letter=letter(), author="lea", text=SECRET)


def view() -> SavedView:
    existing = SavedView.objects.first()
    defaults = {"owner_id": "0", "owner": "lea", "page": "letters", "query": "status=open"}
    return existing or SavedView.objects.create(name="night shift", is_shared=True, **defaults)


def schedule_key() -> str:
    if not (found := entries.list_entries(database_now())):
        create_row(queue="unconsumed")
        found = entries.list_entries(database_now())
    return run_now.get_key(found[0].schedule)


PARAM_FACTORIES: dict[str, Callable[[], Any]] = {
    "name": lambda: "groups",  # an overview section
    "dead_letter_id": lambda: letter().pk,
    "number": version,
    "group_id": lambda: group().pk,
    "fingerprint": fingerprint,
    "run_id": lambda: run().pk,
    "source": lambda: "inbox",
    "source_name": lambda: RemoteSource.objects.get_or_create(name="billing")[0].name,
    "message_id": message_id,
    "pause_id": lambda: pause().pk,
    "schedule_key": schedule_key,
    "policy_id": lambda: policy().pk,
    "extension": lambda: "csv",
    "note_id": lambda: note().pk,
    "view_id": lambda: view().pk,
}
"""Maps the name of each path parameter to a function that returns a sample value."""
