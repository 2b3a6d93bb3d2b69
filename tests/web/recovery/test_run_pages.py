"""What the pages of runs say: of builds that nobody runs, of groups by their titles, of failures, of odd rows."""

import re
from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.models import DeadLetter, Disposition, FailureGroup, GroupAlias, ItemState, RunKind, RunState
from deadletters.recovery.queries import runs
from tests.support.claims import report_worker
from tests.support.factories import NOON, create_letter, create_run
from tests.support.html import HTMX, normalized_html
from tests.support.shell import parse_json_lines
from tests.support.shell import run as shell
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

FORECAST = re.compile(r">about [^<]+ to go<")
AGAIN, DIFFERENTLY = ItemState.FAILED_AGAIN, ItemState.FAILED_DIFFERENTLY


def a_group():
    letter = create_letter(error="CardDeclined: no funds")
    rollup.roll_up()
    return letter, FailureGroup.objects.get()


def a_replay(letters=(), *, group_id=None, build="winter", **fields):
    group_id = group_id or uuid4()
    values = {
        "kind": RunKind.REPLAY,
        "state": RunState.RUNNING,
        "started_at": timezone.now() - timedelta(minutes=1),
        "scope": {"replay": {"group": str(group_id), "build": build}},
        "scope_label": f"Replay of group {group_id} on build {build}",
        "group_id": group_id,
        "generation": build,
        "actor": f"build {build}",
        **fields,
    }
    return create_run(letters, **values)


def reports(build):
    report_worker("shop", generation=build, types=[], perspectives={})


# --- its letters


RENEWS = re.compile(r'<section id="items"[^>]* hx-get="([^"]+)"[^>]* data-poll')


@pytest.mark.parametrize(
    ("state", "fields", "item"),
    [
        (RunState.READY, {"starts_at": NOON, "started_at": None}, ItemState.WAITING),
        (RunState.RUNNING, {}, ItemState.WAITING),
        (RunState.STOPPED, {"finished_at": NOON}, ItemState.SENT),
    ],
)
def test_letters_of_a_run_renew_themselves_until_nothing_can_change(page, state, fields, item):
    run = a_replay([create_letter() for _ in range(26)], states=[item] * 26, state=state, **fields)

    for headers in ({}, HTMX):
        shown = page.get(get_url("run_detail", run.pk), {"size": "25"}, headers=headers).content.decode()
        following = re.search(r'rel="next" href="([^"]+)"', shown)[1].replace("&amp;", "&")
        here = RENEWS.search(page.get(following, headers=headers).content.decode())
        assert here[1].replace("&amp;", "&") == following
        assert RENEWS.search(shown)

    run.items.update(state=ItemState.RECOVERED, ended_at=NOON)
    type(run).objects.update(state=RunState.FINISHED, finished_at=NOON)
    last = page.get(get_url("run_detail", run.pk), headers=HTMX).content.decode()
    assert not RENEWS.search(last)
    assert last.count("Recovered</span>") == 26


# --- a build that no live worker runs


def test_a_replay_says_that_no_live_worker_runs_its_build_and_forecasts_nothing(page):
    run = a_replay([create_letter(), create_letter()], states=[ItemState.RECOVERED], batch=1)
    reports("autumn")

    waits = page.get(get_url("run_detail", run))
    assert "No live worker runs build winter: its letters wait." in normalized_html(waits)
    assert FORECAST.search(normalized_html(waits)) is None
    reports("winter")
    live = page.get(f"{get_url('run_status', run)}?seen={waits.context['seen']}", headers=HTMX)
    assert live.status_code == 200
    assert "No live worker" not in normalized_html(live)
    assert FORECAST.search(normalized_html(live))


@pytest.mark.parametrize("fields", [{"states": [ItemState.RECOVERED]}, {"kind": RunKind.MANUAL}])
def test_no_build_is_missed_by_letters_that_wait_for_none(page, fields):
    run = a_replay([create_letter()], **fields)

    assert "No live worker runs" not in normalized_html(page.get(get_url("run_detail", run)))


# --- in words


@pytest.mark.parametrize(("state", "said"), [(RunState.STOPPED, "took 11 s"), (RunState.FINISHED, "took 11 s")])
def test_an_ended_run_took_its_time(page, state, said):
    run = create_run([create_letter()], state=state, started_at=NOON, finished_at=NOON + timedelta(seconds=11))

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert said in content
    assert "so far" not in content


def test_a_run_under_way_has_lasted_so_far(page):
    run = create_run([create_letter()], state=RunState.RUNNING, started_at=timezone.now() - timedelta(seconds=11))

    assert " s so far" in normalized_html(page.get(get_url("run_detail", run)))


def test_stop_names_no_letters_where_all_were_sent(page):
    run = create_run([create_letter()], states=[ItemState.SENT], state=RunState.RUNNING, started_at=NOON)

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "</svg>Stop</button>" in content


def test_why_is_asked_only_of_letters_that_ended(page):
    fresh = create_run([create_letter()])
    ended = create_run([create_letter()], states=[ItemState.RECOVERED], state=RunState.FINISHED)

    assert "No letter has ended yet." in normalized_html(page.get(get_url("run_detail", fresh)))
    assert "No letter has said why" not in normalized_html(page.get(get_url("run_detail", fresh)))
    assert "No letter has said why it ended." in normalized_html(page.get(get_url("run_detail", ended)))


def test_a_letter_that_was_never_sent_has_timed_out(page):
    run = create_run([create_letter()], states=[ItemState.SKIPPED], state=RunState.FINISHED)
    sent = create_run([create_letter()], states=[ItemState.RECOVERED], state=RunState.FINISHED)

    assert 'data-caption="Answered">–</td>' in normalized_html(page.get(get_url("run_detail", run)))
    assert 'data-caption="Answered"><time' in normalized_html(page.get(get_url("run_detail", sent)))


# --- groups by their titles


def test_a_replay_is_named_by_the_title_of_its_group_and_its_build_once(page):
    letter, group = a_group()
    FailureGroup.objects.update(title="CardDeclined <b>no</b> funds")
    run = a_replay([letter], states=[ItemState.RECOVERED], group_id=group.pk)

    for content in (normalized_html(page.get("/runs/")), normalized_html(page.get(get_url("run_detail", run)))):
        assert "Replay of group “CardDeclined &lt;b&gt;no&lt;/b&gt; funds” on build winter" in content
        assert f"group {group.pk}" not in content
        assert "winter" not in content.replace("on build winter", "").replace("build winter", "", 1)
    crumbs = normalized_html(page.get(get_url("run_detail", run))).partition('class="crumbs"')[2].partition("</p>")[0]
    assert reverse("deadletters:group_detail", args=[group.pk]) in crumbs
    assert "CardDeclined" in crumbs


def test_a_group_that_was_merged_gives_its_runs_the_title_of_the_other_and_a_lost_one_its_id(page):
    letter, group = a_group()
    merged = a_replay([letter], group_id=GroupAlias.objects.create(alias=uuid4(), group=group, merged_by="vera").alias)
    lost = a_replay([letter])

    assert "Replay of group “CardDeclined" in normalized_html(page.get(get_url("run_detail", merged)))
    assert f"Replay of group {lost.group_id} on build winter" in normalized_html(page.get(get_url("run_detail", lost)))
    assert f"Replay of group {lost.group_id} on build winter" in normalized_html(page.get("/runs/"))


def test_the_titles_of_a_list_are_read_at_once(page):
    letter, group = a_group()

    def cost():
        with CaptureQueriesContext(connection) as queries:
            page.get("/runs/")
        return len(queries)

    a_replay([letter], group_id=group.pk)
    before = cost()
    for build in ("b-1", "b-2", "b-3"):
        a_replay([letter], group_id=group.pk, build=build)

    assert cost() == before


def test_a_fault_that_happens_now_is_linked_by_its_title(page):
    letter = create_letter(error="CardDeclined: no", error_fingerprint="a" * 16, dead_lettered_at=timezone.now())
    run = create_run([letter])
    assert f'<bdi class="chip">{"a" * 16}</bdi>' in normalized_html(page.get(get_url("run_detail", run)))
    rollup.roll_up()

    link = f'<a class="chip" href="{reverse("deadletters:group_detail", args=[FailureGroup.objects.get().pk])}">CardDeclined'
    assert link in normalized_html(page.get(get_url("run_detail", run)))
    assert link in normalized_html(page.get(get_url("run_preview", run), headers=HTMX))


# --- why letters failed


def test_failures_are_told_by_their_most_frequent_error_lines_with_secrets_masked(page):
    errors = ["KeyError: 'a'", "KeyError: 'a'", "Error: password=hunter2hunter2", "Error: password=swordfish99"]
    run = create_run(
        [create_letter(error=error) for error in [*errors, "Other: <b>x</b>", "Fine: y", None]],
        states=[AGAIN, AGAIN, AGAIN, AGAIN, DIFFERENTLY, ItemState.RECOVERED, AGAIN],
        state=RunState.FINISHED,
    )

    assert [(state, n) for state, _, n in runs.count_errors(run.pk)] == [(AGAIN, 2), (AGAIN, 2), (DIFFERENTLY, 1)]
    whys = normalized_html(page.get(get_url("run_detail", run))).partition('id="whys"')[2].partition("</section>")[0]
    assert "<b>2</b>" in whys
    assert "KeyError: &#x27;a&#x27;" in whys
    assert "&lt;b&gt;x" in whys
    assert "Fine: y" not in whys
    assert "hunter2" not in whys
    assert "No letter has said why" not in whys
    assert 'id="whys"' in normalized_html(page.get(get_url("run_status", run), headers=HTMX))


def test_failures_are_those_of_the_letters_sent_last_and_of_few_kinds(monkeypatch):
    run = create_run([create_letter(error=f"E{n}: x") for n in range(6)], states=[AGAIN, DIFFERENTLY] * 3)
    monkeypatch.setattr(runs, "ERROR_SAMPLE_SIZE", 4)
    monkeypatch.setattr(runs, "MAX_ERRORS", 3)

    assert [line for _, line, _ in runs.count_errors(run.pk)] == ["E2: x", "E4: x", "E3: x"]
    DeadLetter.objects.all().delete()
    assert runs.count_errors(run.pk) == []


# --- what another version wrote


@pytest.mark.parametrize(
    "scope",
    [
        {"filter": {"type": 5}},
        {"filter": {"colour": "red"}},
        {"filter": [1]},
        {"letters": ["x"]},
        {"letters": []},
        {"replay": {"group": 5, "build": "b"}},
    ],
    ids=str,
)
def test_a_run_whose_scope_nobody_understands_is_shown(page, scope):
    run = create_run([create_letter()], scope=scope)

    assert page.get(get_url("run_detail", run)).status_code == 200
    assert shell("runs", "show", run.pk).code == 0


@pytest.mark.parametrize("plan", [{"colour": "red"}, {"canary": "5"}, {"starts_at": []}], ids=str)
def test_a_plan_that_nobody_understands_hides_no_run(page, plan):
    odd = create_run([create_letter()], plan=plan, state=RunState.RUNNING, started_at=NOON)
    fine = create_run([create_letter()], plan={"canary": 2}, state=RunState.RUNNING, started_at=NOON)

    assert "It is not understood: another version wrote it." in normalized_html(page.get(get_url("run_detail", odd)))
    assert "canary of 2" in normalized_html(page.get(get_url("run_detail", fine)))
    assert page.get("/runs/").status_code == 200
    listed = shell("runs", "list", "--json")
    assert listed.code == 0
    assert {told["run_id"] for told in parse_json_lines(listed)} == {str(odd.pk), str(fine.pk)}
    assert "0 of 1 dispatched" in shell("runs", "list").out


@pytest.mark.parametrize(
    ("include_held", "said"), [("", "2 letters, 1 to be skipped, canary of 1"), ("yes", "2 letters, canary of 2")]
)
def test_the_record_of_a_start_counts_as_its_button_did(page, include_held, said):
    run = create_run(
        [create_letter(), create_letter(operator_disposition=Disposition.HOLD_INDEFINITELY)], state=RunState.READY
    )

    started = page.post(get_url("run_start", run), {"include_held": include_held}, follow=True)
    assert f"Started the run, {said}" in normalized_html(started)


def test_a_run_that_is_discarded_says_that_nothing_was_sent(page):
    run = create_run([create_letter()], state=RunState.READY)

    content = normalized_html(page.post(get_url("run_action", run), {"action": "stop"}, follow=True))
    assert "Stopped before it began: nothing was sent." in content


def test_the_timeline_says_that_a_run_stopped_itself(page):
    params = {"failed": 3, "completed": 3}
    run = create_run(
        [create_letter()], state=RunState.STOPPED, stop_reason="canary_failed", stop_params=params, finished_at=NOON
    )

    assert page.get(get_url("run_detail", run)).context["timeline"].events[0].text == run.stop_message
