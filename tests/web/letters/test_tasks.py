"""A task is shown, masked, searched and edited as a call with named arguments."""

import json
from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.urls import reverse

from deadletters.common.failures.reasons import SourceReason
from deadletters.connectors import SourceKind
from deadletters.contents.payloads.patches import Patch, PatchMismatch
from deadletters.letters.queries.common_attributes import compare
from deadletters.letters.search_index import update_index
from deadletters.letters.services import edit
from deadletters.models import DeadLetter, SubjectRule
from deadletters.subjects.scan import continue_scan
from queues.masking.text import MASK
from tests.support.connectors import configure_memory_connector, recover_and_drain
from tests.support.html import get_form_data, get_invalid_fields, get_text, select
from tests.support.protocol import RemoteWorker
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

SECRET = "hunter" + "2"
ARGS = ["ann", SECRET, 42]
HEADERS = {"task": "shop.login", "id": "1"}
PARAMETERS = "user, password, order_id"
CALL = f'shop.login(user="ann", password="{MASK}", order_id=42, remember=True)'
FORMATS = {
    "protocol 2": {},
    "protocol 1": {"body": {**HEADERS, "args": ARGS, "kwargs": {"remember": True}}, "headers": {}},
    "pickle": {"body": b"\x80\x04", "decoded": [ARGS, {"remember": True}, {}]},
}


@pytest.fixture
def memory(settings):
    connector = configure_memory_connector(settings)
    connector.kind = SourceKind.WORKER
    return connector


def add(memory, body=(ARGS, {"remember": True}, {}), **fields):
    defaults = {"type": "shop.login", "identity": "1", "headers": HEADERS, "parameters": PARAMETERS}
    return memory.add(body=body if isinstance(body, bytes) else json.dumps(body).encode(), **defaults | fields)


def get_body(letter):
    letter.refresh_from_db()
    return json.loads(bytes(letter.envelope_raw))


def run(*args):
    output = StringIO()
    call_command("dead_letters", *map(str, args), stdout=output, stderr=output)
    return output.getvalue()


@pytest.mark.sweep
@pytest.mark.parametrize("name", FORMATS)
def test_call_is_shown_and_searched_with_its_secret_masked(memory, lead_page, name):
    letter = add(memory, **FORMATS[name])
    update_index()

    def is_found(**params):
        return str(letter.pk) in lead_page.get(get_url("letter_list"), params).text

    page, export = (lead_page.get(get_url(view, letter)) for view in ("letter_detail", "letter_export"))
    exported = export.getvalue().decode()
    assert CALL in get_text(page, "#task")
    assert json.loads(exported)["call"] == CALL
    assert SECRET not in page.text + exported + run("show", letter.pk)
    assert is_found(payload="order_id=42")
    assert is_found(attribute="arguments.order_id=42")
    assert not is_found(payload=SECRET)
    assert not is_found(attribute=f"arguments.password={SECRET}")


def test_common_argument_is_reported_once_by_its_name():
    sample, baseline = ([{f"payload[][]={code}", f"arguments.currency={code}"}] * 20 for code in ("CHF", "EUR"))

    findings, _shared = compare(sample, baseline, is_same_type=True)

    assert [finding.attribute for finding in findings] == ["arguments.currency=CHF"]


def test_page_shows_the_worker_and_the_workflow(memory, lead_page):
    canvas = {"chain": [{"task": "shop.last"}, {"task": "<i>next"}], "errbacks": [{"task": "shop.alert"}]}
    headers = {**HEADERS, "parent_id": "p-1", "root_id": "r-1", "group": "g-1", "group_index": 0}
    letter = add(memory, [[], {}, canvas], headers=headers, imported_from="celery@one", attempts=4)

    page = lead_page.get(get_url("letter_detail", letter))

    for expected in ("orders", "celery@one"):
        assert expected in get_text(page, "#details")
    for expected in ("p-1", "r-1", "g-1 (task 1)", "<i>next → shop.last", "alert"):
        assert expected in get_text(page, "#task")


@pytest.mark.parametrize("body", [b"\x80\x04", [[1], {}, {"chain": 1, "chord": [{"task": []}]}], [1], {"args": 1}])
def test_task_with_an_odd_body_is_shown(memory, lead_page, body):
    letter = add(memory, body, parameters="", headers={**HEADERS, "retries": "x", "root_id": [1], "group_index": {}})

    assert select(lead_page.get(get_url("letter_detail", letter)), "#task")


def test_other_messages_are_not_shown_as_tasks(memory, lead_page):
    letter = add(memory, [[1], {}, {}], headers={}, parameters="")

    assert not select(lead_page.get(get_url("letter_detail", letter)), "#task")


@pytest.mark.parametrize(
    ("fields", "is_folded"),
    [
        ({}, True),
        ({"body": b"\x80\x04"}, False),
        ({"body": b"[[" + b"[" * 3000 + b"]" * 3000 + b"], {}, {}]"}, False),
        (FORMATS["pickle"], False),
        ({"headers": {}, "parameters": ""}, False),
    ],
    ids=["task", "unreadable task", "partly hidden task", "decoded task", "other message"],
)
def test_payload_is_folded_only_if_it_has_no_notice_and_the_call_shows_its_arguments(
    memory, lead_page, fields, is_folded
):
    page = lead_page.get(get_url("letter_detail", add(memory, **fields)))

    assert bool(select(page, "#payload > :is(pre, [data-hidden])")) is not is_folded


def test_argument_is_edited_by_name_and_the_names_are_not_sent(memory, lead_page, lead):
    letter = add(memory)

    def submit(page, **data):
        return lead_page.post(get_url("payload_edit", letter), get_form_data(page, ".payload-editor") | data)

    page = lead_page.get(get_url("payload_edit", letter))
    refused = submit(page, argument_user="bob", step="preview")
    preview = submit(page, argument_order_id="43", reason="x", step="preview")
    submit(preview, step="save")

    assert get_invalid_fields(refused) == {"argument_user"}
    assert get_invalid_fields(submit(page, argument_order_id="43", payload="{", step="preview")) == {"payload"}
    assert SECRET not in refused.text + preview.text + lead_page.get(get_url("payload_version", letter, 1)).text
    recover_and_drain(letter, lead)
    (sent,) = memory.redelivered
    assert json.loads(sent.body) == [["ann", SECRET, 43], {"remember": True}, {}]
    assert "password" not in repr([sent.headers, sent.properties])


def test_command_sets_arguments(memory):
    letter = add(memory)

    run("edit", letter.pk, "--set", 'user="bob"', "--set", "remember=null", "--comment", "x")

    assert get_body(letter) == [["bob", SECRET, 42], {"remember": None}, {}]
    for item in ("missing=1", "user", f'user="{MASK}#1"'):
        with pytest.raises(CommandError):
            run("edit", letter.pk, "--set", item, "--comment", "x")


@pytest.mark.parametrize(
    ("operation", "expected"),
    [
        ({"op": "replace", "path": "/arguments/order_id", "value": 1}, [["ann", SECRET, 1], {}]),
        ({"op": "add", "path": "/arguments/user", "value": 1}, [[1, SECRET, 42], {}]),
        ({"op": "copy", "from": "/arguments/user", "path": "/arguments/by"}, [ARGS, {"by": "ann"}]),
        ({"op": "remove", "path": "/arguments/order_id"}, None),
        ({"op": "remove", "path": "/0/0"}, None),  # The password would become the user.
        ({"op": "test", "path": "/arguments/password", "value": SECRET}, None),
    ],
)
def test_patch_finds_arguments_by_name(operation, expected):
    patch, body = Patch(json.dumps([operation])), json.dumps([ARGS, {}, {}]).encode()

    if expected:
        result = patch.apply(body, PARAMETERS)
        assert json.loads(result.text)[:2] == expected
        assert SECRET not in repr(result.diff())
    else:
        with pytest.raises(PatchMismatch):
            patch.apply(body, PARAMETERS)


def test_letter_keeps_the_first_names_that_it_gets(memory, lead_page, lead):
    letter = add(memory, parameters="", imported_from="old")
    form = get_form_data(lead_page.get(get_url("payload_edit", letter)), ".payload-editor")
    assert select(lead_page.get(get_url("letter_detail", letter)), "[data-unnamed]")

    for number, parameters in enumerate([PARAMETERS, "", "a, b, c"]):
        add(memory, parameters=parameters, failure_id=str(number), imported_from=f"worker-{number}")
        assert SECRET not in edit.get_draft(dead_letter_id=letter.pk, user=lead).text

    assert DeadLetter.objects.get().worker_name == "worker-2"
    stale = lead_page.post(get_url("payload_edit", letter), form | {"step": "preview"})
    assert SECRET not in get_form_data(stale, ".payload-editor")["payload"]


def test_names_of_a_replacement_are_not_used(memory, lead):
    letter = recover_and_drain(add(memory, parameters=""), lead)

    memory.fail_again(memory.redelivered[0], type="shop.other", identity="1", parameters="x")

    assert "parameters" not in json.loads(DeadLetter.objects.get(pk=letter.pk, occurrence_count=2).metadata)


UNREGISTERED = {"parameters": "", "reason": SourceReason.UNREGISTERED_TASK}
UNNAMED_PLACES = {
    **FORMATS,
    "list": {"body": [[[["ann", SECRET]], 42], {}, {}]},
    "bytes": {"body": [[{"__type__": "bytes", "__value__": SECRET}, 42], {}, {}]},
    "next step": {"body": [[42], {}, {"chain": [{"task": "shop.mail", "args": [SECRET], "kwargs": {}}]}]},
}


@pytest.mark.sweep
@pytest.mark.parametrize("name", UNNAMED_PLACES)
def test_positional_strings_of_an_unregistered_task_are_hidden(memory, admin_client, name):
    SubjectRule.objects.create(subject_type="order", expression="args[1]")
    letter = add(memory, **UNNAMED_PLACES[name], **UNREGISTERED)
    update_index()

    views = ("deadletters:letter_detail", "deadletters:letter_export", "admin:deadletters_deadletter_change")
    texts = [admin_client.get(reverse(view, args=[letter.pk])).text for view in views]
    for text in (*texts, run("show", letter.pk, "--json")):
        assert SECRET not in text
        assert "shop.login" in text
    assert str(letter.pk) not in run("list", f"--payload={SECRET}")
    assert str(letter.pk) not in run("list", f"--attribute=payload[][]={SECRET}")
    assert str(letter.pk) in run("list", "--attribute=payload" + (".args[]=42" if name == "protocol 1" else "[][]=42"))


def test_edit_of_an_unregistered_task_keeps_its_hidden_strings(memory, tmp_path):
    letter = add(memory, **UNREGISTERED)
    draft = run("edit", letter.pk, "--show")
    (tmp_path / "draft").write_text(draft.replace("42", "43"))

    run("edit", letter.pk, f"--file={tmp_path / 'draft'}", "--comment=Wrong order")

    assert SECRET not in draft
    assert get_body(letter)[0] == ["ann", SECRET, 43]


def report(worker, reason, **fields):
    return worker.fail(
        id="1", type="shop.login", headers=HEADERS, body=json.dumps([ARGS, {}, {}]), source_reason=reason, **fields
    )


@pytest.mark.parametrize(("parameters", "user"), [("", MASK), ("*args", MASK), (PARAMETERS, "ann")])
def test_later_failure_shows_only_the_strings_that_it_names(parameters, user):
    worker = RemoteWorker()
    report(worker, "unregistered_task")
    letter = report(worker, "task_raised", parameters=parameters)

    assert json.loads(run("show", letter.pk, "--json"))["payload"][0] == [user, MASK, 42]


def test_subjects_stay_when_their_arguments_become_hidden():
    worker = RemoteWorker()
    SubjectRule.objects.create(subject_type="customer", expression="args[0]")
    report(worker, "task_raised")
    letter = report(worker, "unregistered_task")

    SubjectRule.objects.create(subject_type="order", expression="args[1:]")
    continue_scan()

    assert set(letter.subjects.values_list("type", "id")) == {("customer", "ann"), ("order", "42")}
