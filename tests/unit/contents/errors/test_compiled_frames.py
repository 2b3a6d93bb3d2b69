"""The frames of compiled libraries have the relative paths of their source code, but are not the application's."""

import pytest

from tests.support.error_texts import DRAINER_FRAME, HANDLER_FRAME, capture_error, format_error, get_fingerprint


@pytest.mark.parametrize(
    "frame",
    [
        "psycopg_binary/_psycopg/waiting.pyx:psycopg_binary._psycopg.wait_c",
        "src/lxml/parser.pxi:lxml.etree._raiseParseError",
        r"src\lxml\etree.pyx:lxml.etree.fromstring",
        "index.pyx:pandas._libs.index.IndexEngine.get_loc",
        "src/gevent/_gevent_c_greenlet_primitives.pxd:gevent._gevent_c_greenlet_primitives._greenlet_switch",
        "src/gevent/event.py:gevent._gevent_cevent.Event.wait",
        "pydantic/main.py:pydantic.main.BaseModel.__init__",
        "../Modules/pyexpat.c:StartElement",
        "stringsource:View.MemoryView.memoryview.__cinit__",
    ],
)
def test_location_is_the_caller_of_a_compiled_library(frame):
    assert get_fingerprint(format_error("ValueError: no", HANDLER_FRAME, frame)).location == "shop/handlers.py:charge"


@pytest.mark.parametrize("frame", ["shop/prices.py:total", "/app/shop/prices.pyx:total", "src/shop/prices.py:total"])
def test_relative_python_file_and_absolute_cython_file_are_the_applications(frame):
    assert get_fingerprint(format_error("ValueError: no", HANDLER_FRAME, frame)).location.startswith("shop/prices.py")


def test_installed_application_is_found_below_a_compiled_frame():
    frames = ["src/gevent/greenlet.py:run", DRAINER_FRAME, "/v/site-packages/shop/handlers.py:charge"]

    assert get_fingerprint(format_error("ValueError: no", *frames)).location == "shop/handlers.py:charge"


def test_two_calls_of_a_compiled_parser_get_separate_groups(tmp_path):
    errors = []
    for index, name in enumerate(["order", "invoice", "order"]):
        file = tmp_path / str(index) / "shop" / "handlers.py"
        file.parent.mkdir(parents=True)
        file.write_text(f"import yaml\norder = invoice = '['\nyaml.load({name}, yaml.CSafeLoader)")
        errors.append(capture_error(file.read_text(), str(file)))

    order, invoice, repeated = (get_fingerprint(error).value for error in errors)

    assert ".pyx" in errors[0]
    assert order != invoice
    assert order == repeated
