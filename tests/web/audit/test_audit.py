"""The audit log page and its export."""

import csv
import io
import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.audit import queries
from deadletters.audit.action_texts import ACTIONS
from deadletters.audit.descriptions import describe
from deadletters.base.filters import AuditFilter
from deadletters.groups import rollup
from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN
from deadletters.models import FailureGroup, OperatorAction
from queues.masking.text import MASK
from tests.support.factories import NOON, create_letter, create_run
from tests.support.html import get_form_data, get_invalid_fields, get_links, get_text, select, select_one

pytestmark = pytest.mark.django_db

URL = "/audit/"


def create_action(**fields):
    """Store an entry as an older version or another program would."""
    fields = {f"fixed_{name}" if name in ("before", "after", "reason") else name: fields[name] for name in fields}
    return OperatorAction.objects.create(**{"actor": "olga", "action": "note", "at": NOON, **fields})


def get_entry_ids(response):
    assert response.status_code == 200
    return [entry.action.pk for entry in response.context["entries"]]


def test_entries_are_listed_newest_first_with_details(page):
    letter = create_letter(message_type="shop.ChargeCard")
    create_action(dead_letter_id=letter.pk, action="triage", before={"owner": "ann"}, after={"owner": "vera"})
    create_action(action="pause", reason="bank outage", after={"source": "wh_inbox"}, at=NOON + timedelta(hours=1))

    pause, triage = select(page.get(URL), ".audit > li")

    assert get_text(pause, ".audit-reason") == "bank outage"
    assert (get_text(triage, "del"), get_text(triage, "ins")) == ("ann", "vera")
    assert get_text(triage, ".audit-sentence") == "olga assigned the letter shop.ChargeCard to vera"


@pytest.mark.parametrize(
    ("code", "before", "after", "summary"),
    [
        ("triage", {"recovery_status": OPEN}, {"recovery_status": HELD}, "Held the letter"),
        ("triage", {"recovery_status": HELD}, {"recovery_status": OPEN}, "Released the letter"),
        ("triage", {"recovery_status": GIVEN_UP}, {"recovery_status": OPEN}, "Reopened the letter"),
        ("triage", {"recovery_status": OPEN}, {"recovery_status": GIVEN_UP}, "Gave up the letter"),
        ("triage", {"owner": "ann"}, {"owner": None}, "Unassigned the letter"),
        ("triage", {"state": "resolved"}, {"state": "ongoing"}, "Reopened the letter"),
        ("triage", {"state": "new"}, {"state": "resolved"}, "Resolved the letter"),
        (
            "triage",
            {"owner": None, "ticket": None, "state": "new"},
            {"owner": "mei", "ticket": "A-1", "state": "ongoing"},
            "Assigned the letter to mei, and linked it to the ticket A-1",
        ),
        ("triage", {"rank": 1}, {"rank": 2}, "Changed the rank of the letter"),
        ("bulk_triage", None, {"action": "hold", "letters": 7, "scope": "Status: Open"}, "Applied “Hold” to 7 letters"),
        ("export", None, {"format": "csv", "letters": 1, "filter": "Status: Open"}, "Exported 1 letter as CSV"),
    ],
)
def test_summary_names_the_change_instead_of_its_fields(code, before, after, summary):
    action = create_action(action=code, dead_letter_id=uuid4(), before=before, after=after)

    assert describe(OperatorAction.objects.get(pk=action.pk)) == summary


def test_user_who_assigns_a_letter_to_themselves_takes_it():
    action = create_action(action="triage", actor="mei", dead_letter_id=uuid4(), before={}, after={"owner": "mei"})

    assert describe(OperatorAction.objects.get(pk=action.pk)) == "Took the letter"


def test_letter_is_named_by_its_masked_first_subject(page):
    secret = uuid4().hex
    for subjects in ([("order", "22170"), ("customer", "7")], [("api_key", secret)]):
        create_action(dead_letter_id=create_letter(message_type="shop.Send", subjects=subjects).pk)

    response = page.get(URL)

    names = [get_text(link) for link in select(response, ".audit-sentence a[href^='/letters/']")]
    assert names == [f"api_key {MASK} · shop.Send", "order 22170 · shop.Send"]
    assert secret not in response.text


def test_address_is_under_details(page, operator):
    create_action(actor_id=operator.pk, ip_address="192.0.2.1")

    response = page.get(URL)

    assert "192.0.2.1" in get_text(response, ".audit details:not([open])")
    assert "192.0.2.1" not in get_text(response, ".audit-sentence")


@pytest.mark.slow
def test_each_filter_selects_matching_entries(page):
    targets = {name: uuid4() for name in ("letter", "group", "run", "message")}
    actions = {
        "letter": create_action(dead_letter_id=targets["letter"], actor="vera"),
        "group": create_action(group_id=targets["group"], action="triage"),
        "run": create_action(run_id=targets["run"], action="run_stop", at=NOON + timedelta(days=2)),
        "message": create_action(message_id=targets["message"], action="stop", reason="It Loops"),
        "other": create_action(action="pause", at=NOON - timedelta(days=2)),
    }
    cases = [
        ({"actor": "vera"}, "letter"),
        ({"action": "triage"}, "group"),
        ({"q": "loops"}, "message"),
        ({"since": "2026-01-16T12:00"}, "run"),
        ({"until": "2026-01-14T12:00"}, "other"),
        ({"target": "other"}, "other"),
        ({"actor": "olga", "action": "stop", "target": "message", "q": "it"}, "message"),
    ]
    for name, target_id in targets.items():
        cases += [({name: target_id}, name), ({"q": target_id}, name), ({"target": name}, name)]

    for params, expected in cases:
        assert get_entry_ids(page.get(URL, params)) == [actions[expected].pk], params


def test_dates_are_read_in_the_viewer_time_zone(page):
    action = create_action()
    page.cookies["deadletters_zone"] = "Europe/Berlin"

    response = page.get(URL, {"since": "2026-01-15 12:30"})

    assert get_entry_ids(response) == [action.pk]
    assert get_links(response, ".export-menu a")[0].endswith("%2B01%3A00")


@pytest.mark.parametrize(
    "params",
    [{"nonsense": "1"}, {"letter": "42"}, {"target": "moon"}, {"since": "soon"}, {"after": "x"}, {"q": "\x00"}],
)
def test_invalid_filter_lists_nothing(page, params):
    create_action()

    response = page.get(URL, params)

    assert response.status_code == 400
    assert select(response, "main [role=alert]")
    assert not select(response, ".audit")


def test_field_errors_keep_the_input(page):
    response = page.get(URL, {"since": "soon", "until": "later"})

    assert get_invalid_fields(response) == {"since", "until"}
    assert get_form_data(response)["since"] == ["soon"]


def test_form_keeps_target_but_not_cursor(page):
    letter_id = str(uuid4())

    data = get_form_data(page.get(URL, {"letter": letter_id, "after": "20260115T120000.000000_1"}))

    assert data["letter"] == [letter_id]
    assert "after" not in data


def test_chip_removes_its_filter(page):
    response = page.get(URL, {"letter": uuid4(), "action": "note"})

    assert get_links(response, "[data-filter=letter] a") == ["?action=note"]


def test_pagination_is_complete_with_equal_timestamps(page):
    created = [create_action().pk for _ in range(60)]

    listed, next_links = [], ["?size=25"]
    for _ in range(3):
        response = page.get(URL + next_links[0])
        listed += get_entry_ids(response)
        next_links = get_links(response, "a[rel=next]")

    assert (listed, next_links) == (created[::-1], [])


def test_secrets_are_masked(page):
    create_action(
        action="policy_changed",
        before={"api_token": "hidden-1", "url": "amqp://u:hidden-2@h/"},
        after={"api_token": "hidden-3", "nested": {"password": "hidden-4", "city": "Bonn"}},
        reason="password=hidden-5",
    )

    response = page.get(URL)

    assert b"hidden-" not in response.content
    assert "Bonn" in get_text(response, ".audit details:not([open])")


@pytest.mark.slow
def test_long_values_are_truncated(page):
    values = {"letters": [str(uuid4()) for _ in range(2_000)], "token": "hidden-1"}
    for _ in range(50):
        create_action(action="run_prepare", after=values)

    response = page.get(URL)

    assert len(select(response, "main details pre")) == 50
    assert b"hidden-" not in response.content
    assert len(response.content) < 400_000


@pytest.mark.sweep
@pytest.mark.parametrize(
    "values", [None, [1], {"source": [], "plan": 1, "letters": "x", "state": {}, "muted_until": 1}]
)
def test_unexpected_json_shapes_render(admin_client, values):
    for codes in (list(ACTIONS)[:100], list(ACTIONS)[100:]):  # A page has at most 100 entries, the newest first.
        entries = [create_action(action=code, before=values, after=values, message_id=uuid4()) for code in codes]

        assert set(get_entry_ids(admin_client.get(URL, {"size": 100}))) >= {entry.pk for entry in entries}


def test_purged_letter_is_shown_by_id(page):
    action = create_action(action="purge", dead_letter_id=uuid4())

    entry = select_one(page.get(URL), ".audit > li")

    assert get_text(entry, "details code") == str(action.dead_letter_id)
    assert not get_links(entry, "a[href^='/letters/']")


def test_audit_log_and_targets_link_to_each_other(page):
    letter = create_letter()
    rollup.roll_up()
    group, run = FailureGroup.objects.get(), create_run([letter], state="finished")
    create_action(dead_letter_id=letter.pk)
    create_action(action="run_start", run_id=run.pk)
    create_action(action="triage", group_id=group.pk)

    links = get_links(page.get(URL))

    for name, target in (("letter", letter), ("group", group), ("run", run)):
        assert target.get_absolute_url() in links
        assert f"{URL}?{name}={target.pk}" in get_links(page.get(target.get_absolute_url()))


def test_form_offers_distinct_users_and_actions(page):
    for actor, action in (("vera", "note"), ("olga", "stop"), ("vera", "stop"), ("x" * 300, "y" * 300)):
        create_action(actor=actor, action=action)

    response = page.get(URL)

    assert [option["value"] for option in select(response, "#audit-users option")] == ["olga", "vera", "x" * 200]
    assert [option["value"] for option in select(response, "#id_action option")] == ["", "note", "stop", "y" * 200]


def test_query_count_does_not_grow_with_entries(page):
    letters = [create_letter(error=f"E{number}: x", subjects=[("order", str(number))]) for number in range(3)]
    rollup.roll_up()

    query_counts = set()
    for letter, group in zip(letters, FailureGroup.objects.all(), strict=True):
        create_action(dead_letter_id=letter.pk, group_id=group.pk, run_id=create_run([letter]).pk, message_id=uuid4())
        create_action(group_id=uuid4(), run_id=uuid4())
        with CaptureQueriesContext(connection) as captured:
            page.get(URL)
        query_counts.add(len(captured))

    assert len(query_counts) == 1


@pytest.mark.slow
@pytest.mark.query_budget
def test_filters_use_indexes(viewer):
    OperatorAction.objects.bulk_create(
        OperatorAction(actor=f"p{n % 9}", action=f"a{n % 7}", dead_letter_id=uuid4(), at=NOON + timedelta(seconds=n))
        for n in range(4_000)
    )
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE deadletters_operator_actions")

    for filters, index in [
        (AuditFilter(), "deadletters_audit_newest"),
        (AuditFilter(actor="rare"), "deadletters_audit_actor"),
        (AuditFilter(action="rare"), "deadletters_audit_action"),
        (AuditFilter(group=str(uuid4())), "deadletters_audit_group"),
        (AuditFilter(q=str(uuid4())), "deadletters_audit_letter"),
    ]:
        plan = queries._filter_actions(filters, viewer, timezone.now()).order_by("-at", "-id")[:51].explain()
        assert index in plan
        assert "Seq Scan on deadletters_operator_actions" not in plan


def test_bounded_scan_is_disclosed(page, monkeypatch):
    monkeypatch.setattr(queries, "SCAN_LIMIT", 1)
    create_action()
    newest = create_action()

    response = page.get(URL, {"target": "other"})

    assert get_entry_ids(response) == [newest.pk]
    assert select(response, "#results [role=note]")


def test_timeout_keeps_the_form(page, settings, monkeypatch):
    settings.DEADLETTERS = {"SECTION_TIMEOUT_SECONDS": 0.05}
    monkeypatch.setattr(queries, "get_page", lambda *args, **kwargs: connection.cursor().execute("SELECT pg_sleep(5)"))

    response = page.get(URL, {"actor": "olga"})

    assert response.context["section"].error == "timeout"
    assert get_form_data(response)["actor"] == ["olga"]
    assert get_links(response, ".section-error a") == ["/audit/?actor=olga"]


@pytest.mark.parametrize(("params", "links"), [({}, []), ({"actor": "nobody"}, [URL])])
def test_empty_state_offers_to_clear_active_filters(page, params, links):
    assert get_links(select_one(page.get(URL, params), ".empty-state")) == links


def test_json_export_is_filtered_masked_and_exact(page):
    create_action(actor="vera", reason="token=hidden-1", after={"password": "hidden-2", "n": 12345678901234567890})
    create_action(actor="olga")

    content = page.get("/audit/export.jsonl", {"actor": "vera"}).getvalue()

    _header, entry, footer = map(json.loads, content.splitlines())
    assert (entry["actor"], entry["after"]["n"]) == ("vera", 12345678901234567890)
    assert footer["end"]["actions"] == 1
    assert b"hidden-" not in content


def test_csv_export_neutralizes_formulas(page):
    create_action(actor="vera", reason="=cmd")

    content = page.get("/audit/export.csv", {"actor": "vera"}).getvalue().decode()

    header, row = csv.reader(io.StringIO(content))
    assert row[header.index("comment")] == "'=cmd"


@pytest.mark.parametrize("extension", ["csv", "jsonl"])
def test_export_is_audited(page, extension):
    page.get(f"/audit/export.{extension}")

    assert extension.upper() in describe(OperatorAction.objects.get(action="export"))


@pytest.mark.parametrize("params", [{"after": "20260115T120000.000000_1"}, {"unknown": "x"}])
def test_export_rejects_cursor_and_unknown_filters(page, params):
    assert page.get("/audit/export.csv", params).status_code == 400


def test_export_requires_view_permission(signed_in, stranger):
    assert signed_in(stranger).get("/audit/export.csv").status_code == 403
