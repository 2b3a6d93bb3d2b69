"""The conditions that `make test-mutations` finds and drops."""

import pytest

from tests.mutation.conditions import add_probes, drop_condition, find_conditions


def find(tmp_path, source):
    (tmp_path / "a.sql").write_text(source)
    return find_conditions(tmp_path / "a.sql")


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("DELETE FROM t WHERE a = 1 AND (b OR c) RETURNING a;", ["a = 1", "(b OR c)"]),
        ("SELECT FROM t WHERE a OR b AND c ORDER BY a;", ["a OR b AND c"]),
        ("SELECT FROM t WHERE a BETWEEN 1 AND 2 AND b $$", ["a BETWEEN 1 AND 2", "b"]),
        ("SELECT FROM t WHERE CASE WHEN a AND b THEN c END;", ["CASE WHEN a AND b THEN c END"]),
        ("SELECT FROM t WHERE EXISTS (SELECT WHERE a);", ["EXISTS (SELECT WHERE a)", "a"]),
        ("SELECT FROM t JOIN u ON left(a, 1) = b LEFT JOIN v ON true ON CONFLICT DO NOTHING;", ["left(a, 1) = b"]),
        ("SELECT FROM t WHERE a = ' AND ' -- AND b\n{{in_queue}};", ["a = ' AND '", "{{in_queue}}"]),
        ("CREATE TRIGGER x AFTER INSERT ON t FOR EACH ROW;", []),
    ],
)
def test_conditions_are_found(tmp_path, source, expected):
    assert [condition.text for condition in find(tmp_path, source)] == expected


def test_conditions_are_dropped_and_probed(tmp_path):
    source = "WHERE a{{in_queue}};"
    first, second = find(tmp_path, source)

    assert drop_condition(source, first) == "WHERE true{{in_queue}};"
    assert drop_condition(source, second) == "WHERE a;"
    assert add_probes(source, {0: first, 1: second}) == (
        "WHERE (a OR mutation_probe(0)) AND (true{{in_queue}} OR mutation_probe(1));"
    )
