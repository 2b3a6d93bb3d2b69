"""The constraint or column that a database error names selects its group. The rejected value does not."""

import sqlite3
from contextlib import closing

import pytest

from tests.support.error_texts import HANDLER_FRAME, capture_error, format_error, get_fingerprint

UNIQUE = 'duplicate key value violates unique constraint "{name}"'
TEMPLATES = [
    """MySQLdb.IntegrityError: (1062, "Duplicate entry '{value}' for key '{name}'")""",
    r"""MySQLdb.IntegrityError: (1062, 'Duplicate entry \'"\' for key \'{value}\'\' for key \'{name}\'')""",
    """MySQLdb.IntegrityError: (1048, "Column '{name}' cannot be null")""",
    """MySQLdb.IntegrityError: (1364, "Field '{name}' doesn't have a default value")""",
    """MySQLdb.IntegrityError: (3819, "Check constraint '{name}' is violated.")""",
    "MySQLdb.IntegrityError: (1452, 'a foreign key constraint fails (`s`.`t`, CONSTRAINT `{name}` FOREIGN KEY (`a`))')",
    """MySQLdb.DataError: (1366, "Incorrect integer value: '{value}' for column '{name}' at row 1")""",
    "oracledb.IntegrityError: ORA-00001: unique constraint ({name}) violated",
    'oracledb.IntegrityError: ORA-01400: cannot insert NULL into ("SHOP"."CUSTOMERS"."{name}")',
    "pyodbc.IntegrityError: Violation of UNIQUE KEY constraint '{name}'. The duplicate key value is ({value}).",
    "pyodbc.IntegrityError: Cannot insert duplicate key row in object 'dbo.t' with unique index '{name}'.",
    """pyodbc.IntegrityError: The INSERT statement conflicted with the FOREIGN KEY constraint "{name}".""",
    "pyodbc.IntegrityError: Cannot insert the value NULL into column '{name}', table 'shop.dbo.t'",
    "pymongo.errors.DuplicateKeyError: E11000 duplicate key error collection: s.c index: {name} dup key: {value}",
    f"sqlalchemy.exc.IntegrityError: (psycopg.errors.UniqueViolation) {UNIQUE}",
]


def get_group(template, name, value=""):
    return get_fingerprint(format_error(template.format(name=name, value=value), HANDLER_FRAME))


@pytest.mark.parametrize("template", TEMPLATES)
def test_name_counts_and_value_does_not(template):
    email = get_group(template, "email", "ann")

    assert email.title.endswith("email)")
    assert email.value == get_group(template, "email", "bob").value
    assert email.value != get_group(template, "vat", "ann").value
    assert email.site == get_group(template, "vat", "ann").site


def test_constraint_counts_in_a_java_trace():
    trace = f"org.postgresql.util.PSQLException: ERROR: {UNIQUE}\n\tat com.shop.Customers.save(Customers.java:12)"

    assert get_fingerprint(trace.format(name="email")).value != get_fingerprint(trace.format(name="vat")).value


def test_sqlite_names_the_column():
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript("CREATE TABLE t (email UNIQUE, vat UNIQUE); INSERT INTO t VALUES (1, 1), (2, 2)")
        source = "database.execute('INSERT INTO t VALUES (?, ?)', row)"
        errors = [capture_error(source, "/app/a.py", database=database, row=row) for row in [(1, 3), (2, 3), (3, 1)]]

    first_email, second_email, vat = (get_fingerprint(error).value for error in errors)
    assert first_email == second_email != vat


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("orders_2026_12_pkey", "orders_2027_01_pkey", True),
        ("orders_y2026m12_pkey", "orders_y2027m01_pkey", True),
        ("orders_p0_pkey", "orders_p1_pkey", True),
        ("orders_line_1_check", "orders_line_2_check", False),
        ("orders_check", "orders_check1", False),
    ],
)
def test_partitions_of_a_table_share_a_group(first, second, is_same):
    template = f"django.db.utils.IntegrityError: {UNIQUE}"

    assert (get_group(template, first).value == get_group(template, second).value) is is_same


@pytest.mark.parametrize("message", ["no constraint '{name}'", "no entry for key '{name}'", "bad column '{name}'"])
def test_name_in_another_error_is_data(message):
    assert get_group(f"ValueError: {message}", "a").value == get_group(f"ValueError: {message}", "b").value
