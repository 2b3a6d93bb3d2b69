"""PostgreSQL's own errors are grouped by their constraint or column."""

import pytest
from django.db import connection

from deadletters.groups.refingerprint import update_groups
from deadletters.groups.services import change_group
from deadletters.models import DeadLetter, FailureGroup, Note
from deadletters.notes.services import add_note
from queues import handles, send
from queues.db import execute
from tests.db.groups.test_changed_rules import HOLD, get_decisions, previous_version
from tests.support.draining import drain
from tests.support.error_texts import capture_error, get_fingerprint
from tests.support.grouping import get_letter_group

pytestmark = pytest.mark.django_db

VALID = {"email": "new", "vat": "new", "age": 1, "credit": 1, "parent": None, "partner": None}


@pytest.fixture
def insert(handlers):
    execute("""
        CREATE TEMPORARY TABLE customers (
            email text NOT NULL UNIQUE, vat text NOT NULL UNIQUE,
            age int CHECK (age > 0), credit int CHECK (credit > 0),
            parent text REFERENCES customers (email), partner text REFERENCES customers (email)
        ) ON COMMIT DROP;
        INSERT INTO customers VALUES ('ann', 'DE1'), ('bob', 'DE2')
    """)

    @handles("test.Register", max_attempts=1)
    def register(message):
        execute("INSERT INTO customers VALUES (%s, %s, %s, %s, %s, %s)", [message.payload[name] for name in VALID])

    def fail(**fields):
        message_id = send("test.Register", VALID | fields).message_id
        drain()
        return DeadLetter.objects.get(source_id=message_id)

    return fail


@pytest.mark.parametrize(
    "rejected",
    [
        {"email": ["ann", "bob"], "vat": ["DE1", "DE2"]},
        {"email": [None, None], "vat": [None, None]},
        {"age": [-1, -2], "credit": [-1, -2]},
        {"parent": ["x", 'violates foreign key constraint "y"'], "partner": ["x", "y"]},
    ],
    ids=["unique", "not null", "check", "foreign key"],
)
def test_each_constraint_gets_one_group(insert, rejected):
    letters = {column: [insert(**{column: value}) for value in values] for column, values in rejected.items()}

    update_groups()

    assert FailureGroup.objects.count() == 2
    for column, (first, second) in letters.items():
        assert get_letter_group(first) == get_letter_group(second)
        assert column in get_letter_group(first).title


def test_error_at_a_commit_is_not_located_in_the_compiled_driver():
    commit = """
with database.transaction():
    database.execute("CREATE TEMPORARY TABLE t (id int PRIMARY KEY, parent int REFERENCES t INITIALLY DEFERRED)")
    database.execute("INSERT INTO t VALUES (1, 2)")
"""
    with connection.Database.connect(**connection.get_connection_params()) as database:
        error = capture_error(commit, "/app/shop/handlers.py", database=database)

    assert get_fingerprint(error).location == "shop/handlers.py:<module>"


def test_split_group_keeps_its_note_hold_and_url(insert, operator, admin_client):
    with previous_version():
        old = [insert(email="ann"), insert(vat="DE1")]
    group = FailureGroup.objects.get()
    add_note(group_id=group.pk, user=operator, text="Ask billing first")
    change_group(group_id=group.pk, user=operator, changes=HOLD | {"ticket": "https://tickets.example/7"})

    update_groups()
    new = [insert(email="bob"), insert(vat="DE2"), insert(email="ann")]
    update_groups()

    assert list(FailureGroup.objects.values_list("ticket", flat=True)) == ["https://tickets.example/7"] * 2
    assert get_decisions([*old, *new]) == {"held"}
    assert {note.group_id for note in Note.objects.all()} == {get_letter_group(letter).pk for letter in old}
    assert "Ask billing first" in admin_client.get(group.get_absolute_url()).text
