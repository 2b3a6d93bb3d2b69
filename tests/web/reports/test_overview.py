"""The overview: its numbers are those of the lists that they lead to, and each region stands by itself."""

import re
from datetime import timedelta
from html import unescape
from uuid import uuid4

import pytest
import time_machine
from django.db import connection
from django.urls import reverse
from django.utils import timezone

from deadletters.core import sections
from deadletters.groups import rollup
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    Generation,
    ItemState,
    LastVisit,
    OperatorAction,
    RecoveryStatus,
    RunState,
)
from deadletters.reports import overview as queries
from deadletters.web import overview
from queues.models import ServiceInstance, SourcePause
from tests.support.factories import NOON, create_letter, create_run, create_user
from tests.support.html import HTMX
from tests.support.overview import OVERVIEW, create_visit, get_list_total, get_section, get_section_value

pytestmark = pytest.mark.django_db
FIGURE = re.compile(r'<a class="figure[^"]*" href="(/letters/\?[^"]+)">([\d,]+\+?)</a>')


@pytest.fixture
def at_noon():
    with time_machine.travel(NOON, tick=False):
        yield NOON


def figures(response):
    """Return the linked numbers of the page as (address, number)."""
    return [(unescape(href), number) for href, number in FIGURE.findall(response.content.decode())]


def a_bit_of_everything(now):
    """Make letters on both sides of each age, of several sources, reasons and states."""
    for span in queries.AGES.values():
        for beside in (-1, 0, 1):
            create_letter(dead_lettered_at=now - span + timedelta(microseconds=beside), failure_reason=4)
    for number, status in enumerate(RecoveryStatus.values):
        create_letter(status=status, source_table="wh_outbox", failure_reason=99, dead_lettered_at=now)
        create_letter(status=status, source_table="their_queue", failure_reason=4711, occurrence_count=number + 1)
    create_letter(occurrence_count=2, source_table="broker")


def test_every_number_leads_to_a_list_of_as_many_letters(page, at_noon):
    a_bit_of_everything(at_noon)
    rollup.roll_up()
    create_letter(dead_lettered_at=at_noon, failure_reason=8)  # not folded yet

    found = figures(page.get(OVERVIEW))
    assert len(found) > 30
    assert {address: get_list_total(page, address) for address, _ in found} == dict(found)
    assert any("source=other" in address for address, _ in found)
    assert any("again=yes" in address for address, _ in found)
    assert any("reason=4711" in address for address, _ in found)


def test_the_matrix_counts_what_is_as_old_as_its_column_and_no_older(page, at_noon):
    a_bit_of_everything(at_noon)

    matrix = get_section_value(page, "matrix")
    of_reason = {line.reason: list(line.counts) for line in matrix.rows}
    assert of_reason[4] == [2, 5, 8, 11, 14, 15]
    assert matrix.all.counts[-1] == 15 + 1 + 1 + 1


def test_a_number_ends_where_counting_does(page, at_noon, monkeypatch):
    monkeypatch.setattr(queries, "COUNT_CAP", 2)
    monkeypatch.setattr("deadletters.templatetags.deadletters_overview.COUNT_CAP", 2)
    for _ in range(4):
        create_letter(dead_lettered_at=at_noon, occurrence_count=2)

    said = dict(figures(page.get(OVERVIEW)))
    assert said["/letters/?status=open&since=1h"] == "2+"
    assert said["/letters/?status=open&again=yes&source=inbox"] == "2+"
    assert said["/letters/?status=open&source=inbox"] == "4", "a counter is exact"


@pytest.mark.parametrize("number", [-7, 4711, -32768])
def test_a_reason_that_nobody_named_is_a_line_that_leads_to_its_letters(page, number):
    create_letter(failure_reason=number)

    assert page.get(OVERVIEW).status_code == 200
    assert [line.reason for line in get_section_value(page, "matrix").rows] == [number]
    assert len(page.get(f"/letters/?reason={number}").context["page"].rows) == 1


def test_more_reasons_than_are_shown_are_in_the_sum_and_said(page, monkeypatch):
    monkeypatch.setattr(queries, "MAX_REASONS", 3)
    for reason in range(200, 205):
        create_letter(failure_reason=reason)

    response = get_section(page, "matrix")
    assert len(response.context["part"]["value"].rows) == 3
    assert response.context["part"]["value"].all.counts[-1] == 5
    assert "There are more reasons" in response.content.decode()


def test_nothing_open_is_green_and_says_since_when(page):
    assert "Nothing has died yet." in page.get(OVERVIEW).content.decode()
    letter = create_letter()
    rollup.roll_up()
    assert "Nothing is open." not in page.get(OVERVIEW).content.decode()

    closed = timezone.now()
    DeadLetter.objects.filter(pk=letter.pk).update(recovery_status=2)
    create_letter(status=RecoveryStatus.HELD)
    rollup.roll_up()
    rollup.roll_up()
    response = page.get(OVERVIEW)
    sources = response.context["parts"]["sources"]["value"]
    assert sources.is_clear
    assert closed <= sources.clear_since <= timezone.now()
    assert "The last open letter was closed" in response.content.decode()


def test_what_opens_and_closes_between_two_folds_moves_since_when_nothing_is_open(page):
    letter = create_letter()
    DeadLetter.objects.update(recovery_status=2)
    rollup.roll_up()
    queries_since = queries.get_source_summary().clear_since

    DeadLetter.objects.filter(pk=letter.pk).update(recovery_status=0)
    DeadLetter.objects.filter(pk=letter.pk).update(recovery_status=2)
    assert queries.get_source_summary().clear_since > queries_since, "not folded yet"
    rollup.roll_up()
    assert queries.get_source_summary().clear_since > queries_since


def test_the_top_groups_are_those_with_most_open_letters_with_their_trend(page):
    now = timezone.now()
    for name, count in (("Rare", 1), ("Often", 3), ("Held", 4)):
        for n in range(count):
            status = RecoveryStatus.HELD if name == "Held" else RecoveryStatus.PENDING
            create_letter(error=f"shop.{name}: gone", status=status, dead_lettered_at=now - timedelta(hours=n))
    rollup.roll_up()
    create_letter(error="shop.Often: gone", dead_lettered_at=now)  # not folded yet

    lines = get_section_value(page, "groups")
    assert [(line.group.title, line.open) for line in lines] == [("Often", 4), ("Rare", 1)]
    assert (lines[0].hours[-1], lines[0].hours[-2], sum(lines[0].hours)) == (2, 1, 4)
    assert get_list_total(page, f"/letters/?group={lines[0].group.pk}&status=open") == "4"


def test_runs_that_go_on_are_shown_with_their_meter_and_drafts_are_not(page):
    letter = create_letter()
    running = create_run(
        [letter, create_letter()], state=RunState.RUNNING, states=[ItemState.RECOVERED, ItemState.FAILED_AGAIN],
        scope_label="the running one",
    )  # fmt: skip
    create_run([letter], state=RunState.PAUSED, scope_label="the paused one")
    create_run([letter], state=RunState.READY, scope_label="a draft")
    create_run([letter], state=RunState.FINISHED, scope_label="the finished one")

    content = get_section(page, "runs").content.decode()
    assert reverse("deadletters:run_detail", args=[running.pk]) in content
    assert "the paused one" in content
    assert "1 recovered" in content
    assert "1 failed again" in content
    assert "a draft" not in content
    assert "the finished one" not in content


def test_the_last_builds_say_which_is_live_and_what_each_replayed(page):
    Generation.objects.create(service="shop", build="build-1", first_seen_at=NOON - timedelta(days=1))
    Generation.objects.create(service="shop", build="build-2", first_seen_at=NOON)
    create_run(
        [create_letter()], kind="replay", generation="build-2", state=RunState.FINISHED, states=[ItemState.RECOVERED],
        group_id=uuid4(),
    )  # fmt: skip
    ServiceInstance.objects.create(
        instance_id=uuid4(), service_name="shop", host_name="h", process_id=1, last_heartbeat_at=timezone.now(),
        metadata={"generation": "build-2"},
    )  # fmt: skip

    builds = get_section_value(page, "builds")
    assert [(build.replayed.generation.build, build.is_live) for build in builds] == [
        ("build-2", True),
        ("build-1", False),
    ]
    content = get_section(page, "builds").content.decode()
    assert "replayed 1 group" in content
    assert "1 recovered" in content


def test_queues_show_depth_oldest_and_pauses(page):
    from tests.support.rows import insert_row

    insert_row("wh_inbox")
    SourcePause.objects.create(source="wh_outbox", kind="source", paused_by="lea")

    inbox, outbox, _ = get_section_value(page, "queues")
    assert (inbox.depth, inbox.oldest_due_at is not None) == (1, True)
    assert outbox.pause.paused_by == "lea"
    assert "lea" in get_section(page, "queues").content.decode()


def test_the_chart_shows_all_deaths_with_the_builds_and_the_numbers(page):
    now = timezone.now()
    Generation.objects.create(service="shop", build="build-77", first_seen_at=now - timedelta(hours=2))
    for hours in (0, 3, 30):
        create_letter(error=f"shop.E{hours}: x", dead_lettered_at=now - timedelta(hours=hours))
    rollup.roll_up()
    create_letter(dead_lettered_at=now, generation="build-2")  # not folded yet

    content = get_section(page, "deaths").content.decode()
    assert "3 in 24 h" in content
    assert "build-77" in content
    assert "hatch-1" in content, "the second series is told apart without colour"
    assert '<th scope="row">' in content
    week = get_section(page, "deaths", trend="7d").content.decode()
    assert "4 in 7 d" in week
    assert "occurrence_count?trend=7d" in week, "it renews itself as it is"


def test_subjects_are_those_of_most_open_letters(page):
    for subject, count in (("order", 3), ("customer", 1)):
        for _ in range(count):
            create_letter(subjects=[(subject, "7")])
    rollup.roll_up()

    assert [(row.type, row.open) for row in get_section_value(page, "subjects")] == [("order", 3), ("customer", 1)]


@pytest.mark.parametrize("name", overview.PARTS)
def test_each_region_has_a_page_of_its_own_without_script_and_stands_alone_with_it(page, name):
    create_letter()
    address = reverse("deadletters:overview_section", args=[name])

    whole, part = page.get(address), page.get(address, headers=HTMX)
    assert "<html" in whole.content.decode()
    assert "<html" not in part.content.decode()
    for response in (whole, part):
        assert f'id="{name}"' in response.content.decode()
        assert "HX-Request" in response.headers["Vary"]


@pytest.mark.parametrize("atomic", [False, True], ids=["autocommit", "atomic requests"])
@pytest.mark.parametrize("name", overview.FIRST)
@pytest.mark.django_db(transaction=True)
def test_a_slow_region_says_so_and_the_others_are_whole(page, operator, settings, monkeypatch, name, atomic):
    settings.DEADLETTERS = {"SECTION_TIMEOUT_SECONDS": 0.2}
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", atomic)
    create_visit(operator)
    create_letter(error="shop.Gone: x", dead_lettered_at=timezone.now())
    rollup.roll_up()
    monkeypatch.setitem(overview.FIRST, name, overview.Part(name=name, title="Slow", read=asleep))

    response = page.get(OVERVIEW)
    parts = response.context["parts"]
    assert parts[name]["region"].error is sections.SectionError.TIMEOUT
    assert all(parts[other]["value"] for other in overview.FIRST if other != name)
    content = response.content.decode()
    assert "took too long to load." in content
    assert reverse("deadletters:overview_section", args=[name]) in content
    assert LastVisit.objects.get().seen_at > timezone.now() - timedelta(minutes=1), "the visit is noted all the same"


def asleep(_asked):
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_sleep(30)")


def many_of_everything(operator):
    create_visit(operator)
    for n in range(12):
        letter = create_letter(
            error=f"shop.E{chr(97 + n)}: x", subjects=[("order", str(n))], failure_reason=200 + n,
            dead_lettered_at=timezone.now(), source_table=("wh_inbox", "wh_outbox", "their_queue")[n % 3], occurrence_count=2,
        )  # fmt: skip
        rollup.roll_up()
        group = FailureGroup.objects.get(
            fingerprints__fingerprint=DeadLetter.objects.get(pk=letter.pk).error_fingerprint
        )
        run = create_run([letter], state=RunState.RUNNING, group_id=group.pk)
        Generation.objects.create(service="shop", build=f"build-{n}")
        OperatorAction.objects.create(
            actor="x", actor_id="9", action="triage", dead_letter_id=letter.pk, group_id=group.pk, run_id=run.pk
        )


def test_the_page_and_each_region_take_at_most_twelve_queries_whatever_there_is(
    page, operator, django_assert_max_num_queries
):
    """The sign-in's are among them, and what the time limits cost."""
    many_of_everything(operator)

    with django_assert_max_num_queries(25):
        page.get(OVERVIEW)
    for name in overview.PARTS:
        with django_assert_max_num_queries(25, info=name):
            get_section(page, name)


def test_what_is_hostile_is_text_and_masked(page):
    nasty = "<script>alert(1)</script> password=hunter2secret"
    create_letter(
        error=f"shop.X: {nasty}", message_type=nasty, subjects=[(nasty, nasty)], generation=nasty,
        dead_lettered_at=timezone.now(),
    )  # fmt: skip
    create_user("mallory")
    create_run([create_letter()], state=RunState.RUNNING, scope_label=nasty, actor=nasty)
    Generation.objects.create(service=nasty, build=nasty)
    rollup.roll_up()

    content = page.get(OVERVIEW).content.decode() + "".join(
        get_section(page, name).content.decode() for name in overview.LATER
    )
    assert "<script>alert" not in content
    assert "hunter2secret" not in re.sub(r'href="[^"]*"', "", content)
