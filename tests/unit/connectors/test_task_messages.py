"""A message is read as a Celery worker reads it."""

import json
import zlib

import msgpack
import pytest
from celery import chain, chord, group, signature
from celery.canvas import xstarmap

from deadletters.connectors.celery.task_messages import MAX_LINKED_TASKS, read_task

HEADERS = {"task": "refund", "id": "1"}
CALL = {"args": [7], "kwargs": {}}
ONE, TWO = signature("one"), signature("two", queue="other")
BOTH, UNKNOWN = [("one", ""), ("two", "other")], [("*", "")]


def read(body, headers=HEADERS, *, is_for_celery=True, **properties):
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return read_task(data, headers, {"content_type": "application/json", **properties}, is_for_celery=is_for_celery)


@pytest.mark.parametrize(
    ("body", "headers", "properties"),
    [
        ([[7], {}, None], {**HEADERS, "shadow": "mail", "link": "/orders/7"}, {}),
        ([[7], {}, {"task": "mail"}], {**HEADERS, "task": b"refund"}, {}),
        (HEADERS | CALL, {}, {}),
        ({"task": "mail", "id": "1", "args": [7]}, {"task": "refund"}, {}),
        (msgpack.packb(HEADERS | CALL), {}, {"content_type": "application/x-msgpack"}),
        (zlib.compress(json.dumps(HEADERS | CALL).encode()), {"compression": "application/x-gzip"}, {}),
        (HEADERS | CALL, {"compression": "other"}, {"deadletters": {"compression": "application/x-gzip"}}),
    ],
)
def test_call_is_read_in_each_format(body, headers, properties):
    task = read(body, headers, **properties)

    assert (task.name, task.args, task.get_facts()) == ("refund", [7], {})


@pytest.mark.parametrize(
    ("callback", "expected"),
    [
        (chain(ONE, TWO), BOTH),
        (group(ONE, TWO), BOTH),
        (chord([ONE], TWO), BOTH),
        (group([ONE], queue="big"), [("one", "big")]),
        (xstarmap(ONE, [(1,)]), [("one", "")]),
        (signature("one", link_error=TWO), BOTH),
        (signature("one", headers={"task": "two"}), [("one", ""), ("two", "")]),
        (signature("one", kwargs={"task": "tidy up"}), [("one", "")]),
        (signature("celery.starmap", args=["two", []]), UNKNOWN),
        ({**chain(ONE, TWO), "task": "one"}, UNKNOWN),
        ({**chord([ONE], ONE), "link": TWO}, BOTH),
        ({**group([ONE]), "options": {"options": {"link": TWO}}}, BOTH),
        (chord([signature("celery.starmap", kwargs={"task": ONE})], kwargs={"kwargs": {"task": TWO}}), UNKNOWN),
        ("two", UNKNOWN),
        ({"task": "a\0"}, UNKNOWN),
    ],
    ids=lambda _: "",
)
def test_linked_tasks_are_found_wherever_celery_looks(callback, expected):
    assert read([[], {}, {"chain": [callback]}]).linked_tasks == expected
    assert read({**CALL, "errbacks": [callback]}).linked_tasks == expected
    assert read([[], {}, {}], {**HEADERS, "callbacks": [callback]}).linked_tasks == expected


def test_tasks_beyond_the_limit_count_as_unknown():
    links = read([[], {}, {"chain": [{"task": f"step{number}"} for number in range(99)]}]).linked_tasks

    assert links[MAX_LINKED_TASKS:] == UNKNOWN


@pytest.mark.parametrize(
    ("headers", "properties"),
    [({}, {"content_type": "application/x-yaml"}), ({}, {"content_encoding": "utf-7"}), ({"compression": "own"}, {})],
)
def test_json_that_a_worker_would_decode_differently_is_unchecked(headers, properties):
    task = read([[], {}, {}], HEADERS | headers, **properties)

    assert task.get_facts() == {"is_unchecked": True, "linked_tasks": UNKNOWN}


@pytest.mark.parametrize("body", [b'{"args": [1], "args": [2]}', b'[[], {"to": 1, "to": 2}, {}]', b'["12", {}, {}]'])
def test_arguments_that_a_page_would_show_differently_are_unchecked(body):
    assert not read(body).is_checked


def test_protocol_1_task_with_a_custom_serializer_is_unchecked():
    assert not read(b"\x80", {}, content_type="application/x-dill", deadletters={}).is_checked


def test_other_messages_are_not_tasks():
    assert read({"task": "Buy milk", "id": 1}, {}, is_for_celery=False) is None
    assert read(b"\x08\x01", {}, content_type="application/protobuf") is None
