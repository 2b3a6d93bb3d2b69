"""`dead_letters import`, JSON Lines files and the periodic task."""

import gzip
import json
import shlex
import subprocess
from io import BytesIO

import pytest

from deadletters.connectors import ConnectorError
from deadletters.connectors.importing.jsonlines import read_batches
from deadletters.connectors.importing.storage import store_messages
from deadletters.models import ConnectorState, DeadLetter, OperatorAction
from queues.maintenance import periodic
from queues.tasks import tick
from tests.support import shell
from tests.support.connectors import build_message, recover_and_drain
from tests.support.factories import create_user

pytestmark = pytest.mark.django_db


@pytest.fixture
def write_file(tmp_path):
    def write(*lines):
        (tmp_path / "failed.jsonl").write_text("\n".join(lines))
        return tmp_path / "failed.jsonl"

    return write


def test_command_imports_from_every_connector_and_is_audited(memory):
    memory.failed += [build_message(identity="a")] * 2

    result = shell.run("import", "--json")

    counts = {"created": 1, "reopened": 0, "closed": 0, "duplicate": 1}
    assert shell.parse_json_lines(result) == [{"source": "memory", **counts}]
    assert OperatorAction.objects.get().action == "import"


def test_command_rejects_an_unknown_connector(memory):
    assert shell.run("import", "typo").code == 2


def test_viewer_may_not_import(memory):
    create_user("vera", "Viewers")
    memory.failed.append(build_message())

    assert shell.run("import", "--as", "vera").code == 1
    assert not DeadLetter.objects.exists()


@pytest.mark.parametrize(("megabytes", "expected"), [(0, (0, 1)), (100, (1, 0))])
def test_compressed_file_is_imported_unless_it_is_a_bomb(tmp_path, megabytes, expected):
    path = tmp_path / "failed.jsonl.gz"
    path.write_bytes(gzip.compress(b'{"type": "a", "body": ""}\n') + gzip.compress(b"a" * 10**6) * megabytes)

    assert (shell.run("import", "--file", path).code, DeadLetter.objects.count()) == expected


def test_file_is_imported_with_exact_bodies(write_file):
    details = {"error": "ValueError: x", "failed_at": "2020-01-02T03:04:05Z", "subjects": [{"type": "order", "id": 7}]}
    path = write_file(
        '{"type": "a", "payload": {"z": 1,  "a": 1.50}}',
        "",
        '{"type": "b", "body_base64": "/wA="}',
        json.dumps({"type": "c", "body": "<xml/>", "destination": "orders", **details}),
    )

    assert shell.run("import", "--file", path).code == 0

    letters = list(DeadLetter.objects.order_by("message_type"))
    assert [bytes(letter.envelope_raw) for letter in letters] == [b'{"z": 1,  "a": 1.50}', b"\xff\x00", b"<xml/>"]
    assert (letters[2].error_text, letters[2].dead_lettered_at.year) == ("ValueError: x", 2020)
    assert letters[2].subjects.get().id == "7"
    assert all(letter.unrecoverable_reason for letter in letters)


def test_identical_lines_stay_separate_but_a_file_is_imported_only_once(write_file):
    path = write_file(*['{"type": "a", "payload": null}'] * 2)

    shell.run("import", "--file", path)
    shell.run("import", "--file", path)

    assert list(DeadLetter.objects.values_list("occurrence_count", flat=True)) == [1, 1]


def test_letters_from_a_file_are_recovered_through_the_named_connector(memory, write_file, operator):
    path = write_file('{"id": "1", "type": "a", "body": "x", "destination": "orders"}')
    shell.run("import", "memory", "--file", path)

    recover_and_drain(DeadLetter.objects.get(), operator)

    assert [(message.body, message.destination) for message in memory.redelivered] == [(b"x", "orders")]


@pytest.mark.parametrize("identity", [{}, {"id": None}, {"id": ""}])
def test_file_for_a_connector_needs_an_id_on_each_line(memory, write_file, identity):
    line = {"type": "a", "body": "x", "destination": "orders"}
    path = write_file(json.dumps(line | {"id": "1"}), json.dumps(line | identity))

    result = shell.run("import", "memory", "--file", path)

    assert result.code == 1
    assert 'Line 2: "id"' in result.err
    assert not DeadLetter.objects.exists()


def test_extended_file_adds_only_its_new_failures(memory, write_file):
    line = {"type": "a", "body": "x", "destination": "orders"}
    first = json.dumps(line | {"id": "1", "failed_at": "2020-01-02T10:15:00Z"})
    respelt = json.dumps(line | {"id": "1", "failed_at": "2020-01-02T11:15:00+01:00"})

    shell.run("import", "memory", "--file", write_file(first))
    shell.run("import", "memory", "--file", write_file(respelt, json.dumps(line | {"id": "2"})))

    assert list(DeadLetter.objects.values_list("occurrence_count", flat=True)) == [1, 1]


def test_file_with_invalid_lines_imports_nothing_and_lists_them(write_file):
    invalid_lines = [
        "{",
        "[]",
        '{"type": "a"}',
        '{"type": 1, "body": ""}',
        '{"type": "a", "body": "", "typo": 1}',
        '{"type": "a", "body": "\\ud800"}',
        '{"type": "a", "body_base64": "!"}',
        '{"type": "a", "body": "", "failed_at": "2020-01-02"}',
        '{"type": "a", "body": "", "subjects": ["order"]}',
    ]

    result = shell.run("import", "--file", write_file(*invalid_lines, '{"type": "a", "body": ""}'))

    assert (result.code, result.err.count("Line ")) == (1, len(invalid_lines))
    assert not DeadLetter.objects.exists()


LINES = [{"id": str(number), "type": "a", "payload": {"n": number}} for number in range(30)]


@pytest.mark.needs("jq", package="jq")
@pytest.mark.parametrize(
    ("content", "remedy"),
    [
        (json.dumps(LINES), "jq -c '.[]'"),
        (json.dumps(LINES, indent=2), "jq -c '.[]'"),
        ("[\n" + ",\n".join(map(json.dumps, LINES)) + "\n]", "jq -c '.[]'"),
        ("\r\n".join(json.dumps(line, indent="\t") for line in LINES), "jq -c ."),
    ],
    ids=["array", "indented array", "array of lines", "indented objects"],
)
def test_other_layout_is_refused_with_the_command_that_converts_it(write_file, content, remedy):
    path = write_file(content)

    result = shell.run("import", "--file", path)

    assert (result.code, f"{remedy} FILE" in result.err, "Line " in result.err) == (1, True, False)
    assert not DeadLetter.objects.exists()
    path.write_bytes(subprocess.run([*shlex.split(remedy), path], capture_output=True, check=True).stdout)
    assert "30 created" in shell.run("import", "--file", path).out


@pytest.mark.parametrize(
    ("line", "encoding", "cause"),
    [({"MessageId": "1", "Body": "{}"}, "utf-8", 'unknown key "MessageId"'), (LINES[0], "utf-16", "not UTF-8")],
)
def test_file_without_a_valid_line_gets_one_error_and_an_example(tmp_path, write_file, line, encoding, cause):
    (tmp_path / "dump").write_text(f"{json.dumps(line)}\n" * 30, encoding=encoding)

    error = shell.run("import", "--file", tmp_path / "dump").err

    assert (error.count("Line "), cause in error, "docs/how-to/files.md" in error) == (1, True, True)
    example = error[error.index("{") : error.rindex("}") + 1]
    assert "1 created" in shell.run("import", "--file", write_file(example)).out


def test_missing_file_is_an_error(tmp_path):
    assert shell.run("import", "--file", tmp_path / "missing").code == 1


def test_tick_imports_and_saves_errors_instead_of_raising(memory):
    memory.failed.append(build_message())
    tick()
    memory.error = ConnectorError("no such queue")
    periodic.make_due("import memory")
    tick()

    assert DeadLetter.objects.count() == 1
    assert ConnectorState.objects.get().last_error == "no such queue"


def test_letter_from_a_file_may_not_return(memory):
    line = json.dumps({"type": "test.N", "destination": "orders", "payload": {}})

    for batch in read_batches(BytesIO(line.encode()), file_name="failed.jsonl", connector=memory):
        store_messages(memory, batch.messages)

    assert [warning.code for warning in DeadLetter.objects.get().get_warning_details()] == ["may_not_return"]
