"""Subject rules that users create on a letter's page and edit in the admin."""

import json
from datetime import timedelta

import pytest
from django.contrib.auth.models import Group
from django.core.exceptions import ValidationError
from django.db import connection
from django.urls import reverse
from django.utils import timezone

from deadletters import periodic_work
from deadletters.base.filters import LetterFilter
from deadletters.erasure.services import erase_subject
from deadletters.groups import rollup
from deadletters.letters import search_index
from deadletters.letters.queries.common_attributes import get_report
from deadletters.letters.services import purge_letters, retention
from deadletters.models import (
    DeadLetter,
    Erasure,
    LegalHold,
    OperatorAction,
    RecoveryStatus,
    SourceLimit,
    SubjectCount,
    SubjectRule,
)
from deadletters.subjects import scan
from deadletters.subjects.fields import guess_subject_type
from queues.maintenance import periodic
from tests.support.admin_rows import admin_url
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_letter, create_user
from tests.support.html import get_text, select, select_one

pytestmark = pytest.mark.django_db

SUBJECTS = "deadletters:subject_list"
FORM = {"expression": "body.order_id", "subject_type": "order", "scope": "type"}
RULE = {"expression": "body.order_id", "subject_type": "order"}


@pytest.fixture
def staff_lead():
    return create_user("lea", "Leads", is_staff=True)


@pytest.fixture
def page(signed_in, staff_lead):
    return signed_in(staff_lead)


def get_form_url(letter):
    return reverse("deadletters:subject_rule_create", args=[letter.pk])


def get_subjects(letter):
    return [f"{subject.type} {subject.id}" for subject in letter.subjects.order_by("position")]


def add_rule(**values):
    rule = SubjectRule.objects.create(**RULE | values)
    scan.continue_scan()
    return rule


def create_task(args, kwargs=None, parameters="", **fields):
    metadata = json.dumps({"parameters": parameters})
    return create_letter(payload=json.dumps([args, kwargs or {}, {}]), metadata=metadata, **fields)


def test_rule_from_a_letter_is_previewed_audited_and_applied_to_old_and_new_letters(page):
    letter = create_task([42, "hunter2"], parameters="order_id, password")
    by_keyword, other_type = create_task([], {"order_id": 43}), create_task([], {"order_id": 44}, message_type="other")
    url, data = get_form_url(letter), {**FORM, "expression": "arguments.order_id"}
    assert select(page.get(letter.get_absolute_url()), f'a[href="{url}"]')
    assert [field["value"] for field in select(page.get(url), "[name=expression]")] == ["arguments.order_id"]

    assert len(select(page.post(url, {**data, "preview": ""}), "#preview [data-row]")) == 2
    assert not SubjectRule.objects.exists()
    assert select(page.post(url, data, follow=True), "progress")
    assert page.post(url, data).status_code == 422

    (state,) = periodic.get_states([work for work in periodic_work.list_jobs() if work.name == "apply subject rules"])
    assert state.is_needed
    scan.continue_scan()
    assert [get_subjects(each) for each in (letter, by_keyword, other_type)] == [["order 42"], ["order 43"], []]
    result = page.get(reverse(SUBJECTS))
    assert (len(select(result, "a.subject")), select(result, "progress")) == (2, [])
    assert OperatorAction.objects.get(action="subject_rule_added").after["expression"] == "arguments.order_id"

    new = create_task([45], parameters="order_id")
    scan.continue_scan()
    assert get_subjects(new) == ["order 45"]


def test_every_offered_field_finds_its_value(page):
    payload = {'a "b".é': 1, "lines": [{"sku": "x", "tags": [["t"]]}], "big": 10**30, "price": 1.10, "no": [True, None]}
    letter = create_letter(payload=json.dumps(payload), metadata='{"headers": {"x-id": "h"}}', message_type="a[b]*")
    for field in select(page.get(get_form_url(letter)), "[name=expression]"):
        assert page.post(get_form_url(letter), {**FORM, "expression": field["value"]}).status_code == 302

    scan.continue_scan()

    assert set(get_subjects(letter)) == {f"order {value}" for value in (1, "x", "t", 10**30, 1.1, "h")}


def test_suggestion_leads_to_a_preview(page):
    for number in range(2):
        create_letter(payload=json.dumps({"order_id": number, "note": "text", "token_id": {"password": "x"}}))

    link = select_one(page.get(reverse(SUBJECTS)), "#suggestions a")

    assert len(select(page.get(link["href"]), "#preview [data-row]")) == 2
    fields = ("body.customerId", "body.order.id", "body.lines[].id", "arguments.user_ids[]", "body.id", "body.paid")
    assert list(map(guess_subject_type, fields)) == ["customer", "order", "lines", "user", "", ""]


def test_scan_resumes_after_each_batch_and_restarts_after_a_change(page, monkeypatch):
    monkeypatch.setattr(scan, "BATCH_SIZE", 2)
    letters = [create_letter() for _ in range(3)]
    SubjectRule.objects.create(**RULE)

    scan.continue_scan(0)
    assert page.get(reverse(SUBJECTS)).context["unseen"] == 2
    scan.continue_scan(0)
    assert sum(letter.subjects.count() for letter in letters) == 2

    page.post(admin_url(SubjectRule, "change", SubjectRule.objects.get().pk), {**RULE, "subject_type": "cart"})
    scan.continue_scan()
    assert [get_subjects(letter) for letter in letters] == [["cart 42"]] * 3
    assert list(SubjectCount.objects.values_list("type", "n")) == [("cart", 3)]
    assert not select(page.get(reverse(SUBJECTS)), "progress")


def test_deleting_a_rule_removes_only_the_subjects_that_nothing_else_needs(page):
    named, plain = create_letter(subjects=[("order", "42")]), create_letter()
    held, shared = create_letter(payload='{"order_id": 7}'), create_letter(payload='{"order_id": 8, "copy": 8}')
    rule = add_rule()
    add_rule(expression="body.copy")
    LegalHold.objects.create(subject_type="order", subject_id="7", reason="audit", placed_by="lea")

    page.post(admin_url(SubjectRule, "delete", rule.pk), {"post": "yes"})
    scan.continue_scan()

    assert list(map(get_subjects, (named, plain, held, shared))) == [["order 42"], [], ["order 7"], ["order 8"]]


@pytest.mark.parametrize("named", ["cart", "order"])
def test_later_failure_neither_removes_nor_repeats_the_subject(named):
    letter = create_letter()
    add_rule()
    failure = {"dead_letter_id": str(letter.pk), "is_new": False}
    failure["failure_detail"] = {"subjects": [{"type": named, "id": "42"}]}

    connection.cursor().execute("SELECT deadletters_write_subjects(%s)", [json.dumps([failure])])

    assert get_subjects(letter) == list(dict.fromkeys([f"{named} 42", "order 42"]))


def test_masked_values_never_become_subjects(settings):
    body = {"password": "hunter2", "url": "https://a:hunter2@b.example/", "id": 1, "parts": ["password", "hunter2"]}
    expressions = ["body.password", "reverse(body.password)", "length(body.password)", "to_string(body.password)"]
    expressions += ["body.url", "[?password == 'hunter2']", "body.password == 'hunter2' && 'yes'", "headers.cookie"]
    expressions += ["join('=', ['password', 'hunter2'])", "contains(to_string(@), 'hunter2') && 'yes'", "body.id"]
    memory = configure_memory_connector(settings, SUBJECT_RULES=[{"subject": "a", "id": each} for each in expressions])
    letter = memory.add(body=json.dumps(body).encode(), headers={"cookie": "hunter2"})

    for expression in expressions:
        add_rule(subject_type="b", expression=expression)

    assert get_subjects(letter) == ["a 1", "b 1"]


def test_erased_subject_comes_back_only_with_a_new_letter(staff_lead):
    old, other = create_letter(), create_letter(payload='{"order_id": 7}')
    report = erase_subject(user=staff_lead, subject_type="order", subject_id="42", reason="request")
    assert report.state == "finished"
    new = create_letter(dead_lettered_at=timezone.now())

    add_rule()
    assert list(map(get_subjects, (old, other, new))) == [[], ["order 7"], ["order 42"]]

    Erasure.objects.update(key_id="lost", digest="unknown")
    add_rule(subject_type="cart")
    assert list(map(get_subjects, (old, other, new))) == [[], ["order 7"], ["order 42", "cart 42"]]


def test_erasure_finds_the_letters_of_a_rule(staff_lead):
    create_letter()
    add_rule()
    rollup.roll_up()

    erase_subject(user=staff_lead, subject_type="order", subject_id="42", reason="request")

    assert not DeadLetter.objects.exists()


def test_erasure_finds_a_letter_that_is_not_indexed_yet(staff_lead):
    add_rule()
    create_letter()

    erase_subject(user=staff_lead, subject_type="order", subject_id="42", reason="request")

    assert not DeadLetter.objects.exists()


def test_erasure_does_not_start_before_the_rules_of_its_type_are_applied(staff_lead, monkeypatch):
    add_rule()
    create_letter()
    monkeypatch.setattr("deadletters.erasure.services.MAX_UNSEEN", 0)
    request = {"user": staff_lead, "subject_id": "42", "reason": "request", "seconds": 60}

    with pytest.raises(ValidationError, match="still being applied"):
        erase_subject(subject_type="order", **request)
    assert erase_subject(subject_type="customer", **request).state == "finished"
    scan.continue_scan()
    search_index.update_index()
    assert erase_subject(subject_type="order", **request).letters == 1


def test_summaries_of_tasks_have_the_subjects_from_rules_but_not_the_headers_of_celery(page):
    metadata = {"parameters": "order_id", "headers": {"task": "charge", "lang": "py", "eta": None, "tenant": "north"}}
    payload = json.dumps([[42], {}, {"chain": None}])
    letters = [create_letter(payload=payload, metadata=json.dumps(metadata), message_type="charge") for _ in range(5)]
    add_rule(expression="arguments.order_id")
    search_index.update_index()
    filters = LetterFilter(type="charge")

    assert "orders 1" in get_text(page.get(reverse("deadletters:affected_list"), {"type": "charge"}), "#affected-types")
    shared = {finding.attribute for finding in get_report(filters, now=timezone.now()).shared}
    assert {"subject=order:42", "header.tenant=north"} <= shared
    assert not any("null" in attribute or "lang" in attribute for attribute in shared)
    fields = select(page.get(get_form_url(letters[0])), "[name=expression]")
    assert [field["value"] for field in fields] == ["arguments.order_id", "headers.tenant"]


def test_deletion_waits_for_a_rule_that_may_bring_letters_under_a_legal_hold(settings):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "RETENTION_DAYS": {"recovered": 1}}
    held, _other = create_letter(), create_letter(payload='{"order_id": 7}')
    long_ago = timezone.now() - timedelta(days=2)
    DeadLetter.objects.update(
        recovery_status=RecoveryStatus.RECOVERED, dead_lettered_at=long_ago, recovered_at=long_ago
    )
    LegalHold.objects.create(subject_type="order", subject_id="42", reason="audit", placed_by="lea")
    SubjectRule.objects.create(**RULE)

    list(retention.delete_expired(seconds=AMPLE_SECONDS))
    assert purge_letters(user=create_user("purger", "Leads"), dead_letter_ids=[held.pk], reason="tidy").purged == 0
    scan.continue_scan()
    list(retention.delete_expired(seconds=AMPLE_SECONDS))

    assert list(DeadLetter.objects.all()) == [held]


def test_team_manages_only_the_rules_of_its_sources(page):
    SourceLimit.objects.create(auth_group_id=Group.objects.get(name="Deadletters Leads").pk, sources=["wh_inbox"])
    own, foreign = create_letter(), create_letter(source_table="wh_outbox")

    assert page.post(get_form_url(foreign), FORM).status_code == 403
    assert page.post(get_form_url(own), {**FORM, "scope": "all"}).status_code == 422
    assert page.post(get_form_url(own), {**FORM, "scope": "source"}).status_code == 302
    change_url = admin_url(SubjectRule, "change", SubjectRule.objects.get().pk)
    assert page.post(change_url, {**RULE, "source": ""}).status_code == 403
    scan.continue_scan()
    assert (get_subjects(own), get_subjects(foreign)) == (["order 42"], [])


def test_admin_previews_without_saving_and_rejects_an_invalid_rule_with_one_error(page):
    create_letter()
    url = admin_url(SubjectRule, "add")
    assert "order 42" in get_text(select_one(page.post(url, {**RULE, "_preview": ""}), "[role=status] [data-row]"))

    expressions = ("body.[", "nope(body)", "length()", "'open", "(" * 200, "[@,@]|" * 20 + "@", "a" * 201)
    expressions += ("to_string([" * 15 + "@" + "])" * 15,)
    invalid = [{"expression": each} for each in expressions] + [{"subject_type": each} for each in ("a:b", "password")]
    for values in invalid:
        assert len(select(page.post(url, RULE | values), ".errorlist li")) == 1, values
    assert not SubjectRule.objects.exists()
