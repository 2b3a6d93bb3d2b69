"""With another language active, all page text is translated and no stored text is."""

import re
from itertools import cycle
from uuid import UUID

import pytest
from django.db import connection, transaction
from django.test import override_settings
from django.utils import translation

from deadletters.base.filters import SOURCES
from deadletters.base.filters.audit import TARGETS
from deadletters.base.filters.groups import GROUP_SORTS, GROUP_STATES, GROUPED_BY
from deadletters.base.filters.letters import CAUSES
from deadletters.base.filters.messages import MESSAGE_STATES
from deadletters.base.filters.runs import RUN_STATES
from deadletters.base.labels import get_label
from deadletters.groups import rollup
from deadletters.models import FailureGroup, GroupState, ItemState, RecoveryStatus, RunKind, RunState
from deadletters.models.run_reasons import ItemReason, StopReason, format_reason
from deadletters.recovery.dispatcher import dispatch_run
from deadletters.recovery.policies.defaults import DEFAULT_POLICIES
from queues.core.outcomes import FailureReason
from queues.models import DeliveryLogEntry, Destination, SourcePause
from queues.workers import wakeups
from tests.support import pseudolanguage
from tests.support.action_requests import DOWNLOADS, EXPORTS, REQUEST_BUILDERS, prepare_request
from tests.support.bulk import confirm, request_confirmation
from tests.support.changes import TABLES
from tests.support.factories import create_letter, create_run, create_user
from tests.support.html import HTMX
from tests.support.pseudolanguage import MARKUP, WIDE, TextExtractor
from tests.support.queued import block_stream, create_message, create_worker, from_now, lease_columns
from tests.support.rows import insert_row
from tests.support.urls import SECRET, get_patterns, get_url

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.slow,
    pytest.mark.needs("xgettext", package="gettext"),
]

DATA = (
    *("Handle shop manually", "Recover shop.PlaceOrder", "dead letters: recover due letters"),
    *(SECRET, "no such order", "called the bank", "chargeback", "the city", "endless loop", "it was right"),
    *("erasure request", "night shift", "night", "day", "deploying", "refunded"),
    *(r"shop\.\w+", "by.Hand", "ValueError", "order_id", "orders?"),
    *("root", "olga", "lea", "vera", "bank", "shop", "totals", "tenant", "headers", "host-a", "city", "Bonn"),
    *("billing", "retired", "removed", "no longer needed", "order_totals", "customer_balances"),
    *(r"carts(?:\.ClearOld)?", "unconsumed"),
    *(f"(?<=“){policy['name']}(?=”)|^{policy['name']}$" for policy in DEFAULT_POLICIES),
)
"""Text that comes from the test data, and the stored names of policies."""

LANGUAGE_NEUTRAL = (
    "Deadletters",
    "UTC",
    "CSV",
    "JSON Lines",
    "JSON",
    "https",
    r"build-\d",
    r"[0-9a-f-]{7,}",
    r"[0-9a-f]{4}",
    r"\d+\xa0(?:bytes|KB)",
    r"Ensure this value has at \w+ \d+ characters \(it has \d+",
    "Enter a whole number",
    "Null characters are not allowed",
    "This field is required",
)
"""Names and ids, and the sizes and form errors that Django's own catalogues translate."""

EXTERNAL_TEXT = ("wh_inbox", "selected letter", "Selected messages", "Expecting value")
"""A table name and a selection as stored in the audit log, and the error text of Python's JSON parser."""

IGNORED = re.compile(rf"\b(?:{'|'.join([*DATA, *LANGUAGE_NEUTRAL, *EXTERNAL_TEXT])})\b")
TOKENS = re.compile(r"“\w+(?:=[^”]*)?”|\w+(?:, \w+)+", re.ASCII)
"""Quoted parameter names and lists of allowed values in error messages."""


@pytest.fixture(scope="session")
def locale(tmp_path_factory):
    return pseudolanguage.build_catalog(tmp_path_factory.mktemp("locale"))


@pytest.fixture(autouse=True)
def pseudo_locale(locale, monkeypatch):
    monkeypatch.setattr(wakeups, "send", lambda wakeup: None)
    monkeypatch.setattr(translation, "_trans", type(translation._trans)())  # which reads USE_I18N only once
    with override_settings(USE_I18N=True, LANGUAGE_CODE=pseudolanguage.CODE, LOCALE_PATHS=[locale]):
        yield


@pytest.fixture
def superuser_client(signed_in):
    return signed_in(create_user("root", is_superuser=True))


def find_untranslated(response) -> set[str]:
    """Return the texts in a response that still contain English words."""
    page = response.content.decode()
    assert MARKUP not in page or "html" not in response["Content-Type"]
    texts = [TOKENS.sub("", text) if response.status_code == 400 else text for text in TextExtractor(page).texts]
    return {text.strip() for text in texts if re.search("[A-Za-z]{2}", IGNORED.sub("", text))}


def dump_tables() -> str:
    tables = (*TABLES, "deadletters_operator_actions", "deadletters_occurrences")
    with connection.cursor() as cursor:
        cursor.execute(" UNION ALL ".join(f"SELECT t::text FROM {table} t" for table in tables))
        return "\n".join(row for (row,) in cursor.fetchall())


def create_varied_letters():
    kinds = zip(CAUSES, cycle(RecoveryStatus), cycle(SOURCES.values()), cycle([0, 2, 2, 0, 3, 1]))
    letters = [
        create_letter(
            cause=cause,
            status=status,
            source_table=source,
            operator_disposition=disposition,
            failure_reason=n,
            occurrence_count=n % 3 + 1,
            generation=f"build-{n}",
            message_type="δ" * (n + 1),
            subjects=[("order", "42")],
            dead_lettered_at=from_now(seconds=-(7**n)),
        )
        for n, (cause, status, source, disposition) in enumerate(kinds)
    ]
    for number, outcome in enumerate(("success", "failure", "terminal", "delayed", "worker_lost", "released"), 1):
        attempt = {"cycle": number, "attempt": 1, "outcome": outcome, "duration_ms": 5, "generation": "build-1"}
        DeliveryLogEntry.objects.create(source="wh_inbox", message_id=letters[0].source_id, **attempt)
    rollup.roll_up()
    return letters


def create_varied_pages():
    """Create letters, groups, runs and messages in every state, and yield their URLs."""
    letters = create_varied_letters()
    yield from (get_url("letter_detail", letter) for letter in letters)
    mute = {"muted_until": from_now(days=1)}
    for group, state in zip(FailureGroup.objects.all(), GroupState, strict=False):
        FailureGroup.objects.filter(pk=group.pk).update(state=state, fixed_in_generation="build-2", **mute)
        yield get_url("group_detail", group)
    for state, kind in zip(RunState, cycle([RunKind.MANUAL, RunKind.SCHEDULE])):
        states = list(ItemState) if state == RunState.RUNNING else []
        why = StopReason.BY_USER if state == RunState.STOPPED else ""
        yield get_url(
            "run_detail", create_run(letters, states=states, state=state, kind=kind, stop_reason=why, plan={"rate": 2})
        )
    for columns in (lease_columns(), {"scheduled_for": from_now(minutes=90)}, {"stream_id": block_stream().stream_id}):
        yield get_url("message_detail", "inbox", create_message(**columns))
    create_worker(metadata={"generation": "build-1", "draining": "wh_inbox"})
    insert_row("wh_outbox")
    Destination.objects.create(
        name="bank", state="open", failures=4, opened_at=from_now(hours=-1), retry_at=from_now(minutes=5)
    )
    SourcePause.objects.create(source="wh_outbox", kind="destination", value="bank", paused_by="lea")
    yield from (get_url(name) for name in get_patterns() if name not in ("healthz", "readyz", "metrics", *EXPORTS))


def test_pages_are_translated(superuser_client):
    pages = list(create_varied_pages())

    assert {text: url for url in pages for text in find_untranslated(superuser_client.get(url, follow=True))} == {}


FILTERS = {
    "letter_list": [
        "status=given_up&again=yes&disposition=hold&owner=-&type=δ&reason=throttled&cause=terminal&source=inbox",
        f"destination=δ&perspective=δ&stream={UUID(int=1)}&subject=δ:1&generation=δ&payload=δδδ&q=δ&since=2d&until=1h",
        *(f"{name}=1" for name in ("status", "cause", "source", "subject", "group", "fingerprint", "payload", "since")),
        *("δ=1", "size=1", "after=1", "q=1&q=2", "q=%00", 'search="', "search=staus:1"),
    ],
    "group_list": [
        *(f"state={state}&sort={sort}" for state, sort in zip(GROUP_STATES, cycle(GROUP_SORTS))),
        *(f"by={by}" for by in GROUPED_BY),
        *("by=type&owner=δ", "sort=1", "owner=δ&type=δ&q=δ"),
    ],
    "run_list": [f"state={state}&kind=build_retry&actor=δ&build=δ" for state in RUN_STATES],
    "audit_list": [*(f"target={target}&action=run_now&actor=δ&q=δ&since=5m" for target in TARGETS), "letter=1"],
    "message_list": [*(f"state={state}&type=δ" for state in MESSAGE_STATES), "q=1"],
    "subject_list": ["type=δ&q=δ"],
    "letter_detail": ["δ=1", "in=1"],
}


def test_filter_descriptions_and_errors_are_translated(superuser_client):
    create_varied_letters()
    pages = [f"{get_url(name)}?{query}" for name, queries in FILTERS.items() for query in queries]

    assert {text: url for url in pages for text in find_untranslated(superuser_client.get(url, headers=HTMX))} == {}


INVALID_DATA = {"reason": "", "text": "", "name": "", "owner": "δ" * 200, "canary": "δ", "scope": ""}


def test_actions_translate_responses_but_not_stored_data(superuser_client):
    missing = {}
    for name in sorted(set(REQUEST_BUILDERS) - DOWNLOADS):
        with transaction.atomic():
            (url, data), _ = prepare_request(superuser_client, name)
            responses = [superuser_client.post(url, form, follow=True) for form in (data | INVALID_DATA, data)]
            responses.append(superuser_client.get(get_url("audit_list")))
            missing |= {text: name for response in responses for text in find_untranslated(response)}
            assert not WIDE.search(dump_tables()), name
            transaction.set_rollback(True)

    assert missing == {}


def test_stored_and_exported_text_is_not_translated(superuser_client):
    letter, matching = create_letter(), {"scope": "matching", "filter": "status=open"}
    dispatch_run(create_run(state=RunState.PREPARING, scope={}).pk)
    dispatch_run(create_run([letter], state=RunState.RUNNING, plan={"canary": -1}).pk)
    superuser_client.post(get_url("run_create"), matching)
    confirm(superuser_client, request_confirmation(superuser_client, **matching))

    exported = "".join(superuser_client.get(get_url(name)).getvalue().decode() for name in EXPORTS)

    assert not WIDE.search(dump_tables() + exported)
    for text in ("Dead letters (Status: Open)", "The stored selection is invalid.", "Canary must be a whole number"):
        assert text in dump_tables()


@pytest.mark.parametrize("choices", [ItemReason, StopReason])
def test_run_reasons_are_translated(choices):
    assert [code for code in choices.values if re.search("[a-z]", format_reason(choices, code, None))] == []


def test_unknown_codes_are_not_translated():
    assert all(WIDE.search(get_label(reason.name.lower())) for reason in FailureReason)
    assert get_label("Owner") == "Owner"


def test_language_does_not_leak_between_requests(superuser_client):
    create_varied_letters()
    for url in map(
        get_url,
        ("overview", "letter_list", "letter_detail", "group_list", "group_detail", "run_detail", "queue_overview"),
    ):
        assert WIDE.search(superuser_client.get(url).content.decode())
        with translation.override("en"):
            assert not WIDE.search(superuser_client.get(url).content.decode()), url
