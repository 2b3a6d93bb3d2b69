"""Creating a run, reviewing it, giving it a patch and starting it."""

from copy import copy

import pytest
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.models import DeadLetter, Disposition, FailureGroup, ItemState, OperatorAction, RecoveryRun, RunState
from deadletters.models import RecoveryStatus as Status
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.web.common.selection import SELECTED
from deadletters.web.recovery import forms
from deadletters.web.recovery import review as run_review
from queues.models import InboxMessage
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter, create_run
from tests.support.html import HTMX, get_form_data, get_invalid_fields, get_links, get_text, select, select_one
from tests.support.queued import block_stream
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

START_FORM = "form[action$='/start']"
PATCH = '[{"op": "replace", "path": "/order_id", "value": "43"}, {"op": "add", "path": "/pin", "value": "hunter2"}]'


@pytest.fixture
def run():
    return create_run([create_letter() for _ in range(3)])


def create(page, query="", **data):
    response = page.post(get_url("run_create"), {"scope": "matching", "filter": query, **data})
    run = RecoveryRun.objects.latest("run_id")
    assert response["Location"] == run.get_absolute_url()
    return run


def start(page, run, **fields):
    """Submit the start form of the review page."""
    data = get_form_data(page.get(run.get_absolute_url()), START_FORM)
    response = page.post(get_url("run_start", run), data | fields)
    run.refresh_from_db()
    return response


def submit_patch(page, run, step, patch=PATCH):
    url = get_url("run_patch", run)
    response = page.post(url, get_form_data(page.get(url)) | {"patch": patch, "step": step})
    run.refresh_from_db()
    return response


def get_letter_ids(run):
    return set(run.items.values_list("dead_letter_id", flat=True))


def test_filter_creates_a_run_of_the_unrecovered_matches_and_sends_nothing(page):
    wanted = create_letter(message_type="billing.Charge")
    create_letter(message_type="billing.Charge", status=Status.RECOVERED)
    create_letter()

    run = create(page, "type=billing.Charge&size=25")
    dispatch_runs(AMPLE_SECONDS)

    assert (run.awaits_start, get_letter_ids(run)) == (True, {wanted.pk})
    assert not InboxMessage.objects.exists()


def test_selection_creates_a_run_of_those_letters(page):
    ids = [create_letter().pk for _ in range(3)]

    assert get_letter_ids(create(page, scope=SELECTED, letter=ids[:2])) == set(ids[:2])


def test_run_records_its_group_or_else_its_fingerprints(page):
    letters = [create_letter(error="CardDeclined: no funds"), create_letter(error="CardDeclined: no funds")]
    letters.append(create_letter())
    rollup.roll_up()
    group = FailureGroup.objects.get(title="CardDeclined")

    of_group, of_everything = create(page, f"group={group.pk}"), create(page, scope="everything")

    assert (of_group.group_id, of_group.fingerprints) == (group.pk, [])
    assert of_everything.fingerprints == [letters[0].error_fingerprint, letters[2].error_fingerprint]


@pytest.mark.parametrize(
    "data",
    [
        {},
        {"scope": "all"},
        {"scope": SELECTED},
        {"scope": SELECTED, "letter": ["x", ""]},
        *({"scope": "matching", "filter": query} for query in ("", "colour=red", "type=a&type=b", "status=gone")),
    ],
    ids=str,
)
def test_invalid_selection_creates_no_run(page, data):
    create_letter()

    assert page.post(get_url("run_create"), data).status_code == 422
    assert not RecoveryRun.objects.exists()


def test_filter_without_matches_ends_the_run(page):
    run = create(page, "type=nothing")

    assert run.state == RunState.FINISHED
    assert run.stop_message.lower() in get_text(page.get(run.get_absolute_url()), "#progress").lower()


def test_large_selection_is_prepared_by_a_worker_while_the_page_polls(page, monkeypatch):
    monkeypatch.setattr(services, "MAX_INLINE_SNAPSHOT", 0)
    create_letter()
    run = create(page, "type=shop.PlaceOrder")
    response = page.get(run.get_absolute_url())
    assert not run.items.exists()
    assert not select(response, START_FORM)

    dispatch_runs(AMPLE_SECONDS)
    poll = page.get(select_one(response, "#run")["hx-get"], headers=HTMX | {"X-Version": response.context["version"]})

    assert poll["HX-Redirect"] == run.get_absolute_url()


def test_review_has_one_start_button_and_no_visible_inputs_besides_the_presets(page, run):
    form = copy(select_one(page.get(run.get_absolute_url()), START_FORM))

    assert get_text(form, "button") == "Recover 3 letters"
    form.select_one("details:not([open])").decompose()
    assert {field["name"] for field in select(form, "input:not([type=hidden])")} == {"preset"}


def test_review_warns_about_letters_that_would_be_skipped(page):
    letters = [create_letter(), create_letter(status=Status.HELD, operator_disposition=Disposition.HOLD_INDEFINITELY)]
    run = create_run(letters)
    DeadLetter.objects.filter(pk=letters[0].pk).update(row_version=9)

    response = page.get(run.get_absolute_url())

    assert {item["data-warning"] for item in select(response, "#warnings li")} == {"no_worker"}
    assert {item["data-warning"] for item in select(response, "#reasons li")} == {"held", "changed"}
    assert get_text(response, f"{START_FORM} button") == "Recover 0 letters"
    assert select(response, "[data-may-skip]")
    assert select(response, f"{START_FORM} > div [name=include_held]")


@pytest.mark.parametrize(
    ("size", "paces"),
    [(1, []), (2, ["standard", "careful"]), (5, ["standard", "careful"]), (6, ["standard", "careful", "fast"])],
)
def test_review_offers_only_the_paces_that_apply_to_its_size(page, size, paces):
    response = page.get(create_run([create_letter() for _ in range(size)]).get_absolute_url())

    assert [radio["value"] for radio in select(response, "[name=preset]")] == paces
    assert ("5 letters first" in get_text(response, START_FORM)) == (size > 5)


def test_review_of_one_letter_omits_the_options_and_facts_of_several(page):
    run = create_run([create_letter()])

    response = page.get(run.get_absolute_url())

    advanced = {field["name"] for field in select(response, ".run-advanced [name]:not([type=hidden])")}
    assert advanced == {"deadline_minutes", "starts_at", "reason"}
    assert "Oldest" not in get_text(response, "#preview")
    assert not select(response, "[data-may-skip]")
    assert get_text(response, f"{START_FORM} button") == "Recover 1 letter"
    start(page, run)
    dispatch_runs(AMPLE_SECONDS)
    assert InboxMessage.objects.count() == 1


@pytest.mark.parametrize("obstacle", ["held", "changed", "stream_blocked"])
def test_review_does_not_promise_a_letter_that_will_be_skipped(page, obstacle):
    stream_id = block_stream().stream_id if obstacle == "stream_blocked" else None
    disposition = Disposition.HOLD_INDEFINITELY if obstacle == "held" else Disposition.NONE
    run = create_run([create_letter(stream_id=stream_id, operator_disposition=disposition)])
    if obstacle == "changed":
        DeadLetter.objects.update(row_version=9)

    response = page.get(run.get_absolute_url())

    assert select(response, f"[data-warning={obstacle}]")
    assert select(response, "[data-may-skip]")
    start(page, run)
    dispatch_runs(AMPLE_SECONDS)
    assert not InboxMessage.objects.exists()


def test_warning_links_to_the_group_that_is_still_failing(page):
    run = create_run([create_letter(dead_lettered_at=timezone.now())])
    rollup.roll_up()

    links = get_links(page.get(run.get_absolute_url()), "[data-warning=failing_now] a")

    assert links == [FailureGroup.objects.get().get_absolute_url()]


def test_review_counts_letters_by_error_and_lists_them_on_request(page, monkeypatch):
    monkeypatch.setattr(run_review, "MAX_BREAKDOWN_ROWS", 2)
    run = create_run([create_letter(error=f"{name}Error: x") for name in ["Key"] * 3 + ["Type"] * 2 + ["OS"]])
    rollup.roll_up()

    response = page.get(run.get_absolute_url())

    rows = [get_text(row) for row in select(response, ".run-errors > span")]
    assert rows == ["KeyError 3", "TypeError 2", "Others 1"]
    assert not select(response, "#items")
    (url,) = get_links(response, "#preview a[href$='#items']")
    assert len(select(page.get(url), "#items tbody tr")) == 6


def test_preview_of_a_large_run_loads_separately(page, run, monkeypatch):
    monkeypatch.setattr(run_review, "MAX_INLINE_PREVIEW", 0)

    placeholder = select_one(page.get(run.get_absolute_url()), "#preview")

    assert not select(placeholder, "#warnings")
    assert select(page.get(placeholder["hx-get"], headers=HTMX), "#preview:not(main *) #warnings")
    assert select(page.get(get_links(placeholder)[0]), "main #warnings")


def test_viewer_cannot_start_or_discard(signed_in, viewer, run):
    assert not select(signed_in(viewer).get(run.get_absolute_url()), "main form")


def test_default_start_sends_only_the_canary(page):
    run = create_run([create_letter() for _ in range(services.CONFIRM_ABOVE + 1)])

    assert start(page, run)["Location"] == run.get_absolute_url()
    dispatch_runs(AMPLE_SECONDS)

    assert (run.plan, InboxMessage.objects.count()) == (Plan().as_json(), Plan().canary)


@pytest.mark.parametrize("preset", forms.PRESETS)
def test_preset_sets_the_plan(page, run, preset):
    start(page, run, preset=preset)

    assert run.plan == forms.PRESETS[preset].as_json()


def test_advanced_fields_override_the_preset(page, run):
    fields = {"canary": 0, "ramp": 2.5, "rate": 0, "stop_failures": 0, "stop_percent": 50, "deadline_minutes": 2}

    start(page, run, preset="careful", starts_at="2099-01-31T12:00", zone="Asia/Tokyo", reason="fixed", **fields)

    assert run.reason == "fixed"
    assert run.plan == forms.PRESETS["careful"].as_json() | {
        "canary": 0,
        "ramp": 2.5,
        "rate": None,
        "stop_failures": None,
        "stop_share": 0.5,
        "deadline_seconds": 120,
        "starts_at": "2099-01-31T03:00:00+00:00",
    }


@pytest.mark.parametrize(("include_held", "to_skip"), [("", 1), ("on", None)])
def test_audit_counts_held_letters_as_skipped_unless_included(page, include_held, to_skip):
    run = create_run([create_letter(), create_letter(operator_disposition=Disposition.HOLD_INDEFINITELY)])

    start(page, run, include_held=include_held)

    assert OperatorAction.objects.get().after.get("to_skip") == to_skip


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("field", "text"),
    [
        ("canary", "five"),
        ("canary", "1001"),
        ("ramp", "0.5"),
        ("ramp", "nan"),
        ("rate", "0.00001"),
        ("rate", "1e999"),
        ("in_flight", "0"),
        ("stop_failures", "9999999"),
        ("stop_percent", "0"),
        ("deadline_minutes", "99999"),
        ("starts_at", "tomorrow"),
    ],
)
def test_invalid_option_is_shown_at_its_field_with_the_input_kept(page, run, field, text):
    response = start(page, run, reason="typed", **{field: text})

    assert (response.status_code, get_invalid_fields(response)) == (422, {field})
    assert select(response, f"details[open] [name={field}][value='{text}']")
    assert get_form_data(response, START_FORM)["reason"] == ["typed"]
    assert run.awaits_start


def test_very_large_run_requires_typing_its_size(page, run, monkeypatch):
    monkeypatch.setattr(forms, "TYPE_COUNT_ABOVE", 2)

    for wrong in ({}, {"count": 2}):
        assert get_invalid_fields(start(page, run, **wrong)) == {"count"}
    assert start(page, run, count=3).status_code == 302


def test_typed_size_counts_the_held_letters_if_they_are_included(page, monkeypatch):
    monkeypatch.setattr(forms, "TYPE_COUNT_ABOVE", 2)
    run = create_run([create_letter(), create_letter(status=Status.HELD), create_letter(status=Status.HELD)])

    assert get_invalid_fields(start(page, run, count=1, include_held="on")) == {"count"}
    assert start(page, run, count=3, include_held="on").status_code == 302


def test_second_submit_conflicts(page, run):
    data = get_form_data(page.get(run.get_absolute_url()), START_FORM)

    assert [page.post(get_url("run_start", run), data).status_code for _ in range(2)] == [302, 409]
    assert OperatorAction.objects.count() == 1


def test_overlapping_runs_send_each_letter_once(page):
    letters = [create_letter(), create_letter()]
    for run in (create_run(letters), create_run(letters)):
        start(page, run)

    dispatch_runs(AMPLE_SECONDS)

    assert InboxMessage.objects.count() == 2
    skipped = RecoveryRun.objects.filter(items__state=ItemState.SKIPPED).distinct().get()
    assert "olga" in get_text(page.get(skipped.get_absolute_url()), "#reasons")


@pytest.mark.parametrize("state", [RunState.PREPARING, RunState.READY])
def test_discard_ends_the_run_and_leaves_its_letters(page, state):
    run = create_run([create_letter()], state=state)

    page.post(get_url("run_action", run), {"action": "discard"})
    dispatch_runs(AMPLE_SECONDS)

    assert RecoveryRun.objects.get().state == RunState.STOPPED
    assert DeadLetter.objects.get().recovery_status == Status.PENDING


def test_discard_conflicts_with_a_start(page, run):
    start(page, run)

    assert page.post(get_url("run_action", run), {"action": "discard"}).status_code == 409
    assert RecoveryRun.objects.get().stop_reason == ""


def test_patch_preview_shows_a_masked_diff_and_saves_nothing(lead_page, run):
    response = submit_patch(lead_page, run, "preview")

    assert '"43"' in get_text(select(response, "#dry-run ins")[0])
    assert "hunter2" not in get_text(response, "#dry-run")
    assert (get_form_data(response)["patch"], run.patch) == ([PATCH], "")


def test_invalid_patch_is_422_with_the_input_kept(lead_page, run):
    response = submit_patch(lead_page, run, "save", "[{")

    assert (response.status_code, get_invalid_fields(response)) == (422, {"patch"})
    assert (get_form_data(response)["patch"], run.patch) == (["[{"], "")


def test_saved_patch_is_reviewed_and_applied(lead_page, run):
    submit_patch(lead_page, run, "save")
    assert select(lead_page.get(run.get_absolute_url()), "#dry-run ins")

    start(lead_page, run)
    dispatch_runs(AMPLE_SECONDS)

    assert InboxMessage.objects.count() == 3
    assert all('"43"' in message.event_data for message in InboxMessage.objects.all())


def test_patch_can_be_removed(lead_page, run):
    submit_patch(lead_page, run, "save")

    assert submit_patch(lead_page, run, "remove", "").status_code == 302
    assert (run.patch, run.patched_by) == ("", "")


def test_only_the_author_sees_the_text_of_a_patch(lead_page, admin_client, run):
    submit_patch(lead_page, run, "save")

    assert get_form_data(lead_page.get(get_url("run_patch", run)))["patch"] == [PATCH]
    for url in (get_url("run_patch", run), run.get_absolute_url(), get_url("audit_list")):
        response = admin_client.get(url)
        assert (response.status_code, b"hunter2" in response.content) == (200, False), url


def test_patched_run_cannot_be_started_without_the_edit_permission(page, lead_page, run):
    submit_patch(lead_page, run, "save")

    assert not select(page.get(run.get_absolute_url()), START_FORM)
    assert page.post(get_url("run_start", run), {"row_version": run.row_version}).status_code == 403


def test_start_conflicts_with_a_patch_that_the_user_has_not_seen(lead_page, admin_client, run):
    data = get_form_data(admin_client.get(run.get_absolute_url()), START_FORM)
    submit_patch(lead_page, run, "save")

    response = admin_client.post(get_url("run_start", run), data | {"reason": "typed"})

    assert response.status_code == 409
    assert "lea" in get_text(response, ".conflict")
    admin_client.post(get_url("run_start", run), get_form_data(response, START_FORM))
    assert RecoveryRun.objects.get().reason == "typed"


def test_saving_a_patch_conflicts_with_a_start(page, lead_page, run):
    data = get_form_data(lead_page.get(get_url("run_patch", run)))
    start(page, run)

    assert lead_page.post(get_url("run_patch", run), data | {"patch": PATCH, "step": "save"}).status_code == 409
