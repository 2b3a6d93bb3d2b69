"""Subject rules see every letter, and nothing deletes a letter that a legal hold covers or will cover."""

import json
from uuid import uuid4

import pytest
from django.db.models import F

from deadletters import checks, periodic_work
from deadletters.connectors.importing.storage import store_messages
from deadletters.contents.errors import fingerprints
from deadletters.contents.payloads.letters import mask_letter, with_contents
from deadletters.groups import rollup
from deadletters.letters import services
from deadletters.lifecycle.creation import ManualMove, move_manually
from deadletters.models import DeadLetter, DeadLetterSubject, LegalHold, LetterSearchEntry, RecoveryStatus, SubjectRule
from deadletters.subjects import expressions, scan
from deadletters.subjects.finding import find_subjects
from deadletters.subjects.rules import load_rules, record_settings
from queues import Subject, attribute, handles, hooks, on_dead_letter, send
from queues.db import fetch_all
from queues.maintenance import periodic
from queues.models import InboxMessage
from tests.support.connectors import build_message, configure_memory_connector
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.grouping import get_letter_group
from tests.support.locking import run_in_lock_order

pytestmark = pytest.mark.django_db

MOVE = "SELECT move_to_dead_letters(gen_random_uuid(), 'wh_inbox', message_id, 99, 'Error: x', NULL, 'b') FROM wh_inbox"


@pytest.fixture(params=["page", "setting"])
def rule(request, settings):
    if request.param == "page":
        create_rule()
    else:
        settings.DEADLETTERS = {"SUBJECT_RULES": [{"subject": "order", "id": "body.order_id"}]}


def create_rule(expression="body.order_id"):
    return SubjectRule.objects.create(subject_type="order", expression=expression)


def hold(**target):
    target = target or {"subject_type": "order", "subject_id": "42"}
    return LegalHold.objects.create(reason="lawsuit", placed_by="lea", **target)


def list_ids():
    return sorted(DeadLetterSubject.objects.values_list("id", flat=True))


def purge_with_sql(letter):
    return fetch_all("SELECT outcome FROM deadletters_purge(%s)", [[letter.pk]])[0][0]


def is_scan_needed():
    (state,) = periodic.get_states([work for work in periodic_work.list_jobs() if work.name == "apply subject rules"])
    return state.is_needed


def move_with_sql():
    send("test.Order", {"order_id": 42})
    return DeadLetter.objects.get(pk=fetch_all(MOVE, [])[0][0])


@pytest.mark.parametrize("route", ["drainer", "operator", "sql"])
def test_hook_sees_the_subjects_of_rules(rule, handlers, route):
    seen = []
    handles("test.Order", max_attempts=1)(lambda message: 1 / 0)
    on_dead_letter("test.Order")(lambda letter: seen.append((letter.subjects, letter.failure.subjects)))
    hooks.subscribe()
    send("test.Order", {"order_id": 42})
    if route == "operator":
        move_manually("wh_inbox", [ManualMove(InboxMessage.objects.get().pk)], error="x")
    elif route == "sql":
        fetch_all(MOVE, [])

    drain()

    assert seen == [((Subject("order", "42"),), ())]
    assert list_ids() == ([] if route == "sql" else ["42"])


def test_scan_follows_the_setting_and_covers_letters_that_sql_has_moved(settings):
    move_with_sql()
    assert not is_scan_needed()

    settings.DEADLETTERS = {"SUBJECT_RULES": [{"subject": "order", "id": "body.order_id", "source": "in*"}]}
    assert is_scan_needed()
    periodic_work.apply_subject_rules()
    assert (list_ids(), is_scan_needed()) == (["42"], False)
    move_with_sql()
    assert is_scan_needed()

    settings.DEADLETTERS = {}
    scan.continue_scan()
    assert (list_ids(), is_scan_needed()) == ([], False)


def test_scan_ends_although_a_search_entry_has_no_letter():
    create_rule()
    LetterSearchEntry.objects.create(pk=uuid4())

    scan.continue_scan()

    assert not is_scan_needed()


def test_scan_gives_way_to_due_messages_and_asks_to_continue(handlers, monkeypatch):
    monkeypatch.setattr(periodic_work, "SCAN_STEP_SECONDS", 0)
    handles("test.Order")(lambda message: None)
    create_rule()
    for _ in range(3):
        create_letter()

    send("test.Order", {})
    assert (periodic_work.apply_subject_rules(), len(list_ids())) == (True, 1)
    drain()
    assert (periodic_work.apply_subject_rules(), len(list_ids())) == (False, 3)


def test_letter_keeps_the_subject_from_the_headers_of_an_earlier_failure(settings):
    memory = configure_memory_connector(settings)
    create_rule("headers.order")
    for order in "12":
        store_messages(memory, [build_message(identity="same", failure_id=order, headers={"order": order})])

    create_rule("body.other")
    scan.continue_scan()

    assert (DeadLetter.objects.count(), list_ids()) == (1, ["1", "2"])


def test_edited_letter_has_the_subjects_of_each_payload(lead):
    letter = create_letter()
    create_rule()

    services.edit_payload(user=lead, dead_letter_id=letter.pk, text='{"order_id": 43}', reason="x", row_version=1)
    assert list_ids() == ["42", "43"]
    create_rule("body.other")
    scan.continue_scan()
    assert list_ids() == ["42", "43"]


@pytest.mark.parametrize(
    "change", [lambda: create_rule("body.x"), lambda: DeadLetter.objects.update(metadata=F("metadata"))]
)
def test_letter_stays_unseen_if_it_or_a_rule_changes_while_the_rules_run(change):
    letter = create_letter()
    create_rule()
    rules, version = load_rules()
    findings = find_subjects([letter.pk], rules)

    change()
    scan.save_findings(findings, version)

    assert scan.list_unseen(load_rules().version, 10) == [letter.pk]


@pytest.mark.parametrize("route", ["purge", "retention"])
def test_deletion_applies_the_rules_first(rule, lead, settings, route):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "RETENTION_DAYS": {"recovered": 1}}
    hold()
    held, other = (create_letter(payload=json.dumps({"order_id": n}), status=RecoveryStatus.RECOVERED) for n in (42, 7))

    if route == "purge":
        services.purge_letters(user=lead, dead_letter_ids=[held.pk, other.pk], reason="x")
    else:
        periodic_work.apply_retention()

    assert list(DeadLetter.objects.all()) == [held]


def test_sql_purge_waits_for_the_rules_only_if_they_can_find_a_held_subject(rule):
    record_settings()
    hold(subject_type="customer", subject_id="42")
    assert purge_with_sql(move_with_sql()) == "purged"

    hold()
    letters = [move_with_sql(), create_letter(payload="{}")]
    assert list(map(purge_with_sql, letters)) == ["rules_pending", "rules_pending"]
    scan.continue_scan()
    assert list(map(purge_with_sql, letters)) == ["legal_hold", "purged"]


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("existing", "concurrent"), [(hold, create_rule), (create_rule, hold)])
def test_purge_waits_for_a_concurrent_rule_or_hold(lead, existing, concurrent):
    ids = [create_letter().pk]
    existing()

    run_in_lock_order(concurrent, lambda: services.purge_letters(user=lead, dead_letter_ids=ids, reason="x"))

    assert DeadLetter.objects.exists()


@pytest.mark.parametrize(
    "expression", ["(" * 2_000 + "body" + ")" * 2_000, "[@,@]|" * 40 + "to_string(@)"], ids=["raises", "slow"]
)
def test_failing_rule_stops_neither_the_letter_nor_other_rules_nor_the_scan(settings, lead, expression):
    rules = [{"subject": "order", "id": "body"}, {"subject": "cart", "id": "body.order_id"}]
    memory = configure_memory_connector(settings, SUBJECT_RULES=rules)
    rules[0]["id"] = expression  # After the validation.
    legal_hold = hold()

    letter = memory.add()
    assert list_ids() == ["42"]
    scan.continue_scan()

    assert not is_scan_needed()
    assert services.purge_letters(user=lead, dead_letter_ids=[letter.pk], reason="x").purged == 0
    legal_hold.delete()
    assert purge_with_sql(letter) == "purged"


@pytest.mark.parametrize("route", ["drainer", "import"])
def test_database_error_in_the_rules_leaves_the_letter_to_the_scan(handlers, settings, sql, route):
    create_rule()
    sql("ALTER TABLE deadletters_subjects ADD CONSTRAINT broken CHECK (false)")
    if route == "drainer":
        handles("test.Order", max_attempts=1)(lambda message: int("x"))
        send("test.Order", {"order_id": 42})
        drain()
    else:
        configure_memory_connector(settings).add()

    assert "ValueError" in DeadLetter.objects.get().error_text
    sql("ALTER TABLE deadletters_subjects DROP CONSTRAINT broken")
    scan.continue_scan()
    assert list_ids() == ["42"]


def decode_order(body):
    return {"order_id": int(body.data.removeprefix(b"order "))}


def test_failing_decoder_neither_passes_a_hold_nor_removes_subjects(settings, lead, monkeypatch):
    memory = configure_memory_connector(settings, DECODERS=[{"source": "*", "decoder": f"{__name__}.decode_order"}])
    create_rule()
    hold()
    other = memory.add(body=b"order 7")
    with monkeypatch.context() as outage:
        outage.setattr(f"{__name__}.decode_order", lambda body: 1 / 0)
        held = memory.add(body=b"order 42")
        create_rule("body.other")
        scan.continue_scan()
        result = services.purge_letters(user=lead, dead_letter_ids=[held.pk], reason="x")
        assert (result.purged, list_ids()) == (0, ["7"])

    services.purge_letters(user=lead, dead_letter_ids=[held.pk, other.pk], reason="x")
    assert list(DeadLetter.objects.all()) == [held]


def test_hold_keeps_a_letter_whose_subject_may_be_in_the_unread_part(settings, monkeypatch):
    monkeypatch.setattr("queues.masking.documents.MAX_VALUES", 50)
    memory = configure_memory_connector(settings)
    create_rule()
    hold()
    record_settings()
    lines = list(range(100))
    bodies = [json.dumps({"lines": lines, "order_id": 42}), json.dumps({"order_id": [*[7] * 99, 42]}), "not JSON"]
    letters = [memory.add(body=body.encode()) for body in bodies]

    scan.continue_scan()

    assert list(map(purge_with_sql, letters)) == ["rules_pending", "rules_pending", "purged"]


def test_hold_keeps_a_letter_with_more_subjects_than_a_rule_takes(settings):
    memory = configure_memory_connector(settings)
    create_rule("body")
    hold()
    bodies = [[*range(100, 300), 42], [*[7, None] * 200, 42], [7] * 200]
    letters = [memory.add(body=json.dumps(body).encode()) for body in bodies]

    scan.continue_scan()

    assert list(map(purge_with_sql, letters)) == ["rules_pending", "legal_hold", "purged"]


def test_rules_do_not_expand_a_huge_exponent(settings):
    create_rule("body[].to_number(@)")

    configure_memory_connector(settings).add(body=b"[1e3, 1e5000]")

    assert list_ids() == ["1000"]


@pytest.mark.parametrize(("limit", "at_once"), [("ARRIVAL_SECONDS", 1), ("ARRIVAL_COST", 0)])
def test_arrival_leaves_slow_work_to_the_scan(settings, monkeypatch, limit, at_once):
    monkeypatch.setattr(scan, limit, 0)
    create_rule()

    store_messages(configure_memory_connector(settings), [build_message(identity=name) for name in "abc"])
    assert len(list_ids()) == at_once
    scan.continue_scan()
    assert len(list_ids()) == 3


def test_large_letter_gets_the_same_subjects_as_a_small_one():
    create_rule("arguments.order")
    for padding in ("", "x " * 20_000):
        create_letter(payload=json.dumps([[padding, 42], {}, {}]), metadata='{"parameters": "padding, order"}')

    scan.continue_scan()

    assert list_ids() == ["42", "42"]


def test_join_cannot_multiply_a_message():
    create_rule("join(body.separator, body.parts)")
    for separator in ("-", "-" * 6_000):
        create_letter(payload=json.dumps({"separator": separator, "parts": ["a", "b"]}))

    scan.continue_scan()

    assert list_ids() == ["a-b"]


def test_setting_is_validated_like_a_rule_from_the_page(settings):
    rules = [("order", "body.id"), ("a:b", "body.id"), ("password", "body.id"), ("order", "nope(body)")]
    settings.DEADLETTERS = {"SUBJECT_RULES": [{"subject": name, "id": expression} for name, expression in rules]}

    assert len(checks.check_subject_rules()) == 3


def test_path_finds_the_same_in_the_members_that_it_names_as_in_the_whole_letter():
    kwargs = {
        "field": {"name": "password", "value": "hunter2"},
        "text": '{"name": "password", "value": "hunter2"}',
        "jwk": {"kty": "RSA", "d": "hunter2"},
        "lines": [{"sku": "a", "price": {"__type__": "decimal", "__value__": "1.10"}}],
    }
    metadata = {"parameters": "order, password", "headers": {"x-id": "h", "cookie": "hunter2"}}
    create_letter(payload=json.dumps({"args": [7, "hunter2"], "kwargs": kwargs}), metadata=json.dumps(metadata))
    letter = with_contents(DeadLetter.objects.all()).get()
    expected = {"args": ["7"], "arguments.no || arguments.order": ["7"], "kwargs.lines[].price": ["1.10"]}
    expected |= {'headers."x-id"': ["h"], "headers.cookie": [], "kwargs.field.value": [], "kwargs.text": []}
    expected |= {"kwargs.jwk.d": [], "kwargs.lines[?price].sku": ["a"], "headers.*": ["h"]}

    for expression, ids in expected.items():
        for keys in (None, expressions.list_keys(expression)):
            rule = SubjectRule(subject_type="order", expression=expression)
            document = expressions.read_document(mask_letter(letter, keys), keys)
            assert [each.id for each in expressions.evaluate(rule, document)] == ids


@pytest.mark.parametrize("target", ["subject", "group"])
def test_hold_outlasts_a_different_failure(handlers, lead, target):
    errors = [attribute(KeyError("x"), Subject("order", "42")), attribute(OSError("y"), Subject("cart", "1"))]

    @handles("test.Order", max_attempts=1)
    def fail(message):
        raise errors.pop(0)

    send("test.Order", {})
    drain()
    periodic_work.roll_up_counts()
    letter = DeadLetter.objects.get()
    hold(**{"group_id": get_letter_group(letter).pk} if target == "group" else {})

    services.recover(dead_letter_id=letter.pk, user=lead)
    drain()
    periodic_work.roll_up_counts()

    assert (list_ids(), purge_with_sql(letter)) == (["1", "42"], "legal_hold")


def test_group_hold_covers_a_letter_from_sql_before_it_joins_the_group():
    move_with_sql()
    periodic_work.roll_up_counts()
    hold(group_id=get_letter_group(DeadLetter.objects.get()).pk)

    letter = move_with_sql()
    assert purge_with_sql(letter) == "rules_pending"
    periodic_work.roll_up_counts()
    assert purge_with_sql(letter) == "legal_hold"


def test_group_hold_on_an_earlier_failure_outlasts_refingerprinting():
    letter, _other = move_with_sql(), move_with_sql()
    rollup.roll_up()
    hold(group_id=get_letter_group(letter).pk)
    DeadLetter.objects.filter(pk=letter.pk).update(
        error_fingerprint="a" * 16, error_fingerprint_version=fingerprints.VERSION
    )

    periodic_work.roll_up_counts()

    assert purge_with_sql(letter) == "legal_hold"


def test_scan_drops_the_subjects_of_a_deleted_rule_and_keeps_those_that_code_attributed():
    rule = create_rule()
    letter = move_with_sql()
    subjects = [{"dead_letter_id": str(letter.pk), "failure_detail": {"subjects": [{"type": "order", "id": "1"}]}}]
    fetch_all("SELECT deadletters_write_subjects(%s)", [json.dumps(subjects)])
    scan.continue_scan()
    assert list_ids() == ["1", "42"]

    rule.delete()
    scan.continue_scan()

    assert list_ids() == ["1"]
