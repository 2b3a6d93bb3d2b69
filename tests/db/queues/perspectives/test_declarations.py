"""A contradictory declaration fails when it is imported, and names the fix."""

from functools import partial

import pytest

from queues import handles, projects, rename_type
from queues.core.exceptions import HandlerConflict, InvalidDeclaration, InvalidSetting
from tests.support.read_models import (
    SALE,
)

pytestmark = pytest.mark.usefixtures("handlers")


@pytest.mark.parametrize(
    ("options", "fix"),
    [
        ({"independent_streams": False, "rewind": print}, "reset="),
        ({"independent_streams": False, "concurrency": 2}, "concurrency="),
        ({"independent_streams": None}, "True or False"),
        ({"sends_on_replay": "no"}, "True or False"),
        ({"independent_streams": "no"}, "True or False"),
        ({"start": "today"}, "now"),
        ({"former_names": "old"}, "list"),
        ({"former_names": ["sales"]}, "former_names"),
        ({"former_names": ["other"]}, "former_names"),
        ({"former_names": ["older"]}, "former_names"),
    ],
)
def test_contradictory_perspective_is_rejected(options, fix):
    projects("other", SALE, independent_streams=True, former_names=["older"])(print)

    with pytest.raises((InvalidDeclaration, InvalidSetting), match=fix):
        projects("sales", SALE, **{"independent_streams": True, **options})(print)


@pytest.mark.parametrize("names", [("a", "d"), ("c", "a"), ("d", "d")])
def test_contradictory_rename_is_rejected(names):
    rename_type("a", "b")
    rename_type("b", "c")

    with pytest.raises(InvalidDeclaration):
        rename_type(*names)


@pytest.mark.parametrize("order", [1, -1])
def test_two_names_of_a_type_cannot_have_two_handlers(order):
    handles("a")(print)
    first, second = [partial(rename_type, "a", "b"), partial(handles("b"), repr)][::order]
    first()

    with pytest.raises(HandlerConflict):
        second()


def test_perspective_must_say_whether_its_streams_are_independent():
    with pytest.raises(TypeError, match="independent_streams"):
        projects("undeclared", SALE)
