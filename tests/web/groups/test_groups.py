"""Failure groups: their list, and one of them."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.groups import services as group_services
from deadletters.letters import search, services
from deadletters.models import FailureGroup, Generation, GroupAlias, GroupFingerprint, Note, OperatorAction
from tests.support.factories import create_letter
from tests.support.grouping import create_group, get_letter_group, get_triage_data
from tests.support.html import HTMX
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


def found(page, **parameters):
    """Return the ids of the groups on the page that the parameters name."""
    response = page.get("/groups/", parameters)
    assert response.status_code == 200, response.content.decode()
    return [row.group.pk for row in response.context["page"].rows]


def test_a_row_shows_exact_counts_trend_note_and_owner(page, operator):
    now = timezone.now()
    for hours in (0, 1, 1, 30):
        letter = create_letter(error="shop.Declined: no funds", dead_lettered_at=now - timedelta(hours=hours))
    create_letter(error="shop.Declined: no funds", status=3, dead_lettered_at=now)
    rollup.roll_up()
    group = get_letter_group(letter)
    create_letter(error="shop.Declined: no funds", dead_lettered_at=now)  # not folded yet
    group_services.change_group(group_id=group.pk, user=operator, changes={"owner": "olga", "ticket": "PAY-1"})
    services.add_note(text="older", user=operator, group_id=group.pk)
    services.add_note(text="the newest", user=operator, group_id=group.pk)

    response = page.get("/groups/")
    (row,) = response.context["page"].rows
    content = response.content.decode()
    hours = [sum(builds.values()) for builds in row.hours]
    assert (row.open, row.total, hours[-1], hours[-2], sum(hours)) == (5, 6, 3, 2, 5)
    assert row.note == "the newest"
    assert "Declined" in content
    assert "PAY-1" in content
    assert f"/letters/?status=open&amp;group={group.pk}" in content
    assert 'role="img" aria-label="peak 3 at' in content


@pytest.mark.parametrize("sort", ["last_seen", "first_seen", "open", "total"])
def test_pages_lose_and_repeat_nothing_in_any_order(page, sort):
    made = {create_group().pk for _ in range(28)}
    FailureGroup.objects.update(last_seen_at=timezone.now(), first_seen_at=timezone.now())  # all equal

    walked, after = [], ""
    while True:
        shown = page.get("/groups/", {"sort": sort, "size": "25", "after": after}).context["page"]
        walked += [row.group.pk for row in shown.rows]
        if shown.next is None:
            break
        after = str(shown.next)
    assert len(walked) == 28
    assert set(walked) == made


def test_the_order_is_by_what_was_chosen(page):
    now = timezone.now()
    old = create_letter(error="shop.Old: x", dead_lettered_at=now - timedelta(days=2))
    for _ in range(3):
        create_letter(error="shop.Old: x", status=3, dead_lettered_at=now - timedelta(days=1))
    new = create_letter(error="shop.New: x", dead_lettered_at=now - timedelta(days=1, hours=2))
    create_letter(error="shop.New: x", dead_lettered_at=now - timedelta(days=1, hours=1))
    rollup.roll_up()
    old, new = get_letter_group(old).pk, get_letter_group(new).pk

    assert found(page) == [old, new]
    assert found(page, sort="first_seen") == [new, old]
    assert found(page, sort="open") == [new, old]
    assert found(page, sort="total") == [old, new]


def test_a_filter_finds_its_groups_only(page):
    wanted = create_group(
        owner="vera", state="fixed", fixed_in_generation="build-9", ticket="PAY-77", message_type="a.B"
    )
    quiet = create_group(muted_until=timezone.now() + timedelta(hours=1))
    loud = create_group(muted_until=timezone.now() - timedelta(hours=1))
    search.update_index()

    fingerprint = GroupFingerprint.objects.get(group=wanted).fingerprint
    for parameters in (
        {"owner": "vera"},
        {"state": "fixed"},
        {"type": "a.B"},
        {"q": "pay-77"},
        {"q": fingerprint},
        {"q": wanted.title.upper()},
    ):
        assert found(page, **parameters) == [wanted.pk], parameters
    assert found(page, state="quiet") == [quiet.pk]
    assert set(found(page, owner="-")) == {quiet.pk, loud.pk}


@pytest.mark.parametrize("parameters", [{"state": "x"}, {"sort": "owner"}, {"nope": "1"}, {"after": "x"}])
@pytest.mark.parametrize("headers", [{}, HTMX])
def test_a_filter_that_is_not_understood_is_400_and_says_why(page, parameters, headers):
    response = page.get("/groups/", parameters, headers=headers)

    assert response.status_code == 400
    assert "That filter is not understood." in response.content.decode()


def test_the_list_costs_the_same_queries_however_many_groups(page):
    counts = []
    for number in (1, 12):
        for _ in range(number):
            create_group()
        with CaptureQueriesContext(connection) as queries:
            page.get("/groups/", {"sort": "open"})
        counts.append(len(queries))
    assert counts[0] == counts[1] <= 25


def test_one_group_shows_sample_counts_letters_subjects_builds_and_audit(page, operator):
    now = timezone.now()
    trace = 'shop.Declined: no\nTraceback (most recent call last):\n  File "/srv/shop/pay.py", line 3, in pay\n    x()'
    letter = create_letter(error=trace, subjects=[("order", "1"), ("customer", "7")], dead_lettered_at=now)
    create_letter(error=trace, subjects=[("customer", "7")], source_table="wh_outbox", status=2, dead_lettered_at=now)
    Generation.objects.create(service="shop", build="build-77", first_seen_at=now - timedelta(hours=2))
    rollup.roll_up()
    group = get_letter_group(letter)
    group_services.change_group(group_id=group.pk, user=operator, changes={"owner": "vera"}, reason="she knows")

    response = page.get(get_url("group_detail", group))
    content = response.content.decode()
    counts = response.context["counts"]
    assert counts.by_status == {0: 1, 2: 1}
    assert list(counts.by_source) == ["wh_inbox", "wh_outbox"]
    assert "/srv/shop/pay.py" in content
    assert [(subject["id"], subject["count"]) for subject in response.context["newest"].subjects] == [
        ("7", 2),
        ("1", 1),
    ]
    assert len(response.context["shown"]) == 2
    assert "build-77" in content
    assert "Changed owner: – → vera, state: new → ongoing" in content
    assert "she knows" in content


@pytest.mark.parametrize(
    ("asked", "bars"), [({}, 24), ({"trend": "24h"}, 24), ({"trend": "7d"}, 168), ({"trend": "30d"}, 30)]
)
def test_a_trend_counts_every_death_once(page, asked, bars):
    letter = create_letter(dead_lettered_at=timezone.now())
    create_letter(dead_lettered_at=timezone.now())
    rollup.roll_up()

    chart = page.get(get_url("group_detail", get_letter_group(letter)), asked).context["trend"]
    assert (len(chart.bars), chart.total) == (bars, 2)


def test_a_group_that_was_quiet_for_days_shows_the_span_of_its_last_death(page):
    letter = create_letter(dead_lettered_at=timezone.now() - timedelta(days=3))
    rollup.roll_up()

    assert page.get(get_url("group_detail", get_letter_group(letter))).context["span"].name == "7d"


def test_a_merged_id_and_a_fingerprint_lead_to_the_group(page):
    group = create_group()
    alias = GroupAlias.objects.create(alias=uuid4(), group=group, merged_by="olga")
    fingerprint = GroupFingerprint.objects.get(group=group).fingerprint

    for path in (f"/groups/{alias.alias}/", f"/groups/of/{fingerprint}"):
        assert page.get(path).headers["Location"] == get_url("group_detail", group)
    assert found_letters(page, group=str(alias.alias)) == found_letters(page, group=str(group.pk)) != []
    for path in (f"/groups/{uuid4()}/", "/groups/of/0000000000000000"):
        assert page.get(path).status_code == 404


def found_letters(page, **parameters):
    return [row.letter.pk for row in page.get("/letters/", parameters).context["page"].rows]


def test_a_group_of_several_fingerprints_lists_their_letters_in_one_order(page):
    now = timezone.now()
    letters = [
        create_letter(error=f"shop.{('Alpha', 'Beta')[n % 2]}: x", dead_lettered_at=now - timedelta(minutes=n))
        for n in range(60)
    ]
    create_letter(error="shop.Other: of another group", dead_lettered_at=now)
    rollup.roll_up()
    one, two = get_letter_group(letters[0]), get_letter_group(letters[1])
    assert one != two
    GroupFingerprint.objects.filter(group=two).update(group=one)

    response = page.get("/letters/", {"group": str(one.pk), "size": "50"})
    first = response.context["page"]
    rest = page.get("/letters/", {"group": str(one.pk), "after": str(first.next)}).context["page"]
    shown = [row.letter.pk for row in [*first.rows, *rest.rows]]
    assert shown == [letter.pk for letter in letters]
    assert response.context["counted"].value.total == 60
    assert page.get(get_url("group_detail", one)).context["counts"].total == 60


HOSTILE = ("<img src=x onerror=alert(1)>", "</textarea></title><script>alert(1)</script>", "javascript:alert(1)//\"'")


@pytest.mark.parametrize("text", HOSTILE)
@pytest.mark.parametrize("headers", [{}, HTMX])
def test_hostile_text_is_characters(page, text, headers):
    group = create_group(
        title=text, template=text, place=text, message_type=text, sample_line=text, owner=text, ticket=text,
        runbook=text, muted_until_generation=text, fixed_in_generation=text,
    )  # fmt: skip
    Note.objects.create(group=group, text=text, author=text)
    OperatorAction.objects.create(actor=text, action="triage", group_id=group.pk, reason=text, after={text: text})
    Generation.objects.create(service=text, build=text)

    answers = [
        page.get("/groups/", headers=headers),
        page.get("/groups/", {"q": text, "owner": text}, headers=headers),
        page.get(get_url("group_detail", group)),
        page.post(get_url("group_triage", group), get_triage_data(group, owner=text * 9), headers=headers),
        page.post(get_url("group_triage", group), get_triage_data(group, row_version=""), headers=headers),
    ]
    for answer in answers:
        content = answer.content.decode()
        assert "<img src=x" not in content
        assert "<script>alert" not in content
        assert 'href="javascript' not in content


def test_secrets_in_what_a_group_says_are_masked(page):
    group = create_group(
        title="E", template="password=hunter2", sample_line="token: hunter2", ticket="https://a:hunter2@x.y/"
    )
    FailureGroup.objects.update(sample_letter_id=uuid4())

    for path in ("/groups/", get_url("group_detail", group)):
        content = page.get(path).content.decode()
        assert "hunter2" not in content.replace('name="ticket" value="https://a:hunter2@x.y/"', "")


def test_a_letter_shows_its_group_and_one_that_is_not_folded_says_nothing(page):
    first = create_letter(error="shop.Declined: no")
    unfolded = page.get(reverse("deadletters:letter_detail", args=[first.pk]))
    assert unfolded.status_code == 200
    assert "died of the same" not in unfolded.content.decode()
    create_letter(error="shop.Declined: no")
    rollup.roll_up()

    content = page.get(reverse("deadletters:letter_detail", args=[first.pk])).content.decode()
    assert "1 other died of the same" in content
    assert get_url("group_detail", get_letter_group(first)) in content


@pytest.mark.parametrize("headers", [{}, HTMX])
@pytest.mark.parametrize("fingerprint", ["%00", "nonsense", "0" * 16])
def test_a_fingerprint_that_no_group_has_is_not_found(page, fingerprint, headers):
    assert page.get(f"/groups/of/{fingerprint}", headers=headers).status_code == 404


@pytest.mark.parametrize(
    "field", ["title", "template", "place", "message_type", "sample_line", "sample_message", "ticket"]
)
@pytest.mark.parametrize("text", ["9% Off", "a_B", "c:\\d", "%s %(p0)s"])
def test_a_text_is_found_as_it_is_typed_in_any_case(page, field, text):
    wanted, other = create_group(**{field: f"({text})"}), create_group(**{field: "99 off, axb, c:d"})
    search.update_index()

    content = page.get("/groups/", {"q": text.swapcase()}).content.decode()
    assert (wanted.pk.hex in content, other.pk.hex in content) == (True, False)
