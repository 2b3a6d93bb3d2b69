"""The databases of versions 0.7.0 to 0.10.0, and the archives and spools of 0.8.0 to 0.10.0, open whole.

The code of those versions has written the files beside this module. Never edit them. The databases are the output of
`pg_dump --no-owner`, for a project with the optional apps, and all have these contents:

- Order 1 is recovered. Order 2 is held, with a note. Order 3 is given up, and has the customer 70033.
- Order 4 is open, with a note. Its subject "document" had the ID `"d" * 600 + "1"`, which the old code has cut.
- Orders 5, 7 and 10 (outbox) are open, in streams that they do not block. Orders 6 and 31 (an event) block theirs.
- Orders 20 (Celery) and 40 (file) are open, as is the one letter of the remote source "shipping".

Queued: orders 11, 14 and 15 (one stream), 16 (outbox) and 32 (an event), and in the stream of a letter 12 (behind 5),
13 (behind 6), 17 (behind 10), 18 (behind 7) and 33 (behind 31). In 0.8.0, the task `queues.send` has sent 7 and 18.

Order 0 has succeeded, and its message ID `UUID(int=1)` is remembered. The customer has a note and a legal hold.
Order 99 is erased. An archive has order 98, with a note. A spool has the tasks of orders 21 and 22.

Version 0.9.0 has upgraded the database of 0.8.0, and added order 50, which is open and blocks order 51. Its recipient
is a masked subject, and its group is merged into that of order 6. The schedule "count carts" has succeeded once.

Version 0.10.0 has upgraded that database, and added the typed orders 60 and 61, whose field `is_gift` is unset. Order
60 is open and blocks the other. It has a log and variables, as have the letters in the archive and the spool. Order 62
has only a note. The schedule has run again, and a worker has measured the Celery queue "celery".
"""

import gzip
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from deadletters.models import RecoveryStatus
from tests.support.host_project import HostProject, create_host_project, load_dump

pytestmark = pytest.mark.slow
essential = partial(pytest.param, marks=pytest.mark.essential)

DATA = Path(__file__).parent
SETTINGS = """
INSTALLED_APPS += ["knox", "deadletters.contrib.alerts", "deadletters.contrib.api"]
QUEUES |= {"ROUTES": {"billing": "inbox", "refunds": "inbox"}}
DEADLETTERS["ERASURE_KEYS"] = ["k" * 16]
DEADLETTERS["SUBJECT_RULES"] = [{"subject": "order", "id": "body.order"}]
DEADLETTERS["CONNECTORS"]["celery"] = {
    "BACKEND": "deadletters.connectors.celery.CeleryConnector",
    "OPTIONS": {"spool_dir": BASE_DIR / "spool"},
}
"""
HANDLERS = """
from django.db import connection
from pydantic import BaseModel
from queues import MessageType, handles, projects

def record(message):
    connection.cursor().execute("INSERT INTO handled (order_id) VALUES (%s)", [message.payload["order"]])

handles("shop.ChargeCard")(record)
handles("shop.ReserveStock", after_death="hold")(record)
handles("shop.ShipOrder")(record)
handles("carts.ClearOld")(record)
projects("totals", "shop.OrderPlaced", independent_streams=True)(record)

class Parcel(BaseModel):
    order: int
    is_gift: bool = False

@handles(MessageType("shop.PackOrder", Parcel), after_death="hold")
def pack(message):
    assert message.payload.model_fields_set == {"order"}
    connection.cursor().execute("INSERT INTO handled (order_id) VALUES (%s)", [message.payload.order])
"""
OPEN_LETTERS = """
from deadletters.models import DeadLetter

client = sign_in()
responses = [client.get(letter.get_absolute_url()) for letter in DeadLetter.objects.all()]
assert {response.status_code for response in responses} == {200}
result = [response.content.decode() for response in responses]
"""
CONTENTS = [
    "SELECT dead_letter_id, recovery_status, hold_reason, envelope::text, error_text FROM wh_dead_letters",
    "SELECT dead_letter_id, type, id FROM deadletters_subjects",
    "SELECT id, dead_letter_id, subject_key, text FROM deadletters_notes",
    "SELECT subject_type, subject_id, lifted_at FROM deadletters_legal_holds",
]


@pytest.fixture
def stored_host(tmp_path: Path, version: str) -> Iterator[HostProject]:
    """A project with this version's code, and the database of `version` before its upgrade."""
    with create_host_project(tmp_path) as host:
        load_dump(host.database, gzip.decompress((DATA / f"{version}.sql.gz").read_bytes()).decode())
        host.append("mysite/settings.py", SETTINGS)
        host.append("shop/handlers.py", HANDLERS)
        host.query("CREATE TABLE handled (position serial, order_id int)")
        yield host


def read_handled(host):
    return [order for (order,) in host.query("SELECT order_id FROM handled ORDER BY position")]


@pytest.mark.parametrize(
    ("version", "letter_count", "later_orders"),
    [
        essential("0.7.0", 12, []),
        ("0.8.0", 12, []),
        essential("0.9.0", 13, [50, 51]),
        essential("0.10.0", 14, [50, 51, 60, 61]),
    ],
)
def test_every_letter_opens_and_every_queued_message_runs_after_the_upgrade(
    stored_host, version, letter_count, later_orders
):
    before = [set(stored_host.query(query)) for query in CONTENTS]
    # Earlier dumps do not show that they have been restored, and an upgrade alone must pause nothing.
    paused = ["inbox", "outbox", "perspectives", "recovery"] if version == "0.10.0" else []

    stored_host.manage("migrate")

    assert [set(stored_host.query(query)) for query in CONTENTS] == before
    pages = stored_host.evaluate(f"""{OPEN_LETTERS}
from uuid import UUID
from django.core.management import call_command
from queues import send

assert not send("shop.ChargeCard", {{"order": 0}}, message_id=UUID(int=1)).is_new
for target in {paused!r}:
    call_command("dead_letters", "resume", target, "--force")
for _pass in range(2):  # The outbox sends to the inbox.
    call_command("queues", "drain", "all", "--until-empty")
""")
    assert len(pages) == letter_count
    assert sum("Refunded by hand" in page for page in pages) == 1
    handled = read_handled(stored_host)
    assert sorted(handled) == [11, 12, 14, 15, 16, 17, 18, 32]
    assert handled.index(14) < handled.index(15)

    stored_host.evaluate("""
        from django.core.management import call_command
        from deadletters.models import DeadLetter

        blocking_types = ["shop.ReserveStock", "shop.OrderPlaced", "shop.ShipOrder", "shop.PackOrder"]
        for letter in DeadLetter.objects.filter(message_type__in=blocking_types):
            call_command("dead_letters", "recover", str(letter.pk))
        call_command("queues", "drain", "all", "--until-empty")
    """)

    unblocked = read_handled(stored_host)[len(handled) :]
    assert [order for order in unblocked if order < 30] == [6, 13]
    assert [order for order in unblocked if 30 < order < 50] == [31, 33]
    by_stream = sorted(unblocked, key=lambda order: order // 10)
    assert [order for order in by_stream if order >= 50] == later_orders
    assert stored_host.query("SELECT FROM wh_inbox UNION SELECT FROM wh_outbox") == []


@pytest.mark.parametrize("version", ["0.9.0"])
def test_schedule_masked_subject_and_merge_are_kept(stored_host):
    stored_host.manage("migrate")

    schedules, subjects = stored_host.evaluate("""
        from django.contrib.auth.models import User
        from deadletters.groups.merging import unmerge_group
        from deadletters.models import GroupAlias

        client = sign_in()
        unmerge_group(group_id=GroupAlias.objects.get().pk, user=User.objects.get(username="root"))
        result = [client.get(f"/dead-letters/{path}/").text for path in ("queues/schedules", "subjects")]
    """)

    assert "count carts" in schedules
    assert stored_host.query("SELECT succeeded FROM deadletters_task_counts WHERE task = 'carts.Count'") == [(1,)]
    assert "recipient" in subjects
    assert "lena@example.com" not in subjects
    assert stored_host.query("SELECT secret_id FROM deadletters_subjects WHERE type = 'recipient'") == [
        ("lena@example.com",)
    ]
    assert stored_host.query(
        "SELECT letters FROM deadletters_failure_groups WHERE message_type = 'shop.ShipOrder'"
    ) == [(1,)]


@pytest.mark.parametrize("version", ["0.10.0"])
def test_run_queue_length_and_subject_of_a_note_are_kept(stored_host):
    stored_host.manage("migrate")

    assert stored_host.query("SELECT name FROM deadletters_schedules WHERE succeeded_at > sent_at") == [
        ("count carts",)
    ]
    assert stored_host.query("SELECT name, length FROM deadletters_celery_queues") == [("celery", 0)]
    assert stored_host.query(
        "SELECT stored_subject_type, stored_subject_id FROM deadletters_notes WHERE text = 'Not placed yet'"
    ) == [("order", "62")]


@pytest.mark.parametrize(
    ("version", "archived_type", "letters_with_diagnostics"),
    [
        essential("0.8.0", "shop.ChargeCard", 0),
        ("0.9.0", "shop.ShipOrder", 0),
        essential("0.10.0", "shop.PackOrder", 4),
    ],
)
def test_archive_and_unsent_spool_become_letters(
    stored_host, tmp_path, version, archived_type, letters_with_diagnostics
):
    (tmp_path / "unsent").mkdir()
    spool = DATA / f"{version}-spool.tar.gz"
    subprocess.run(["tar", "--no-same-owner", "-xf", spool], cwd=tmp_path / "unsent", check=True)
    stored_host.manage("migrate")
    old_ids = [letter_id for (letter_id,) in stored_host.query("SELECT dead_letter_id FROM wh_dead_letters")]

    pages = stored_host.evaluate(f"""
import shutil
from django.core.management import call_command
from deadletters.connectors.registry import get_connector

shutil.copytree("unsent", get_connector("celery").capture.spool.directory)
call_command("dead_letters", "import", "celery")
call_command("dead_letters", "unarchive", {str(DATA / f"{version}-archive.jsonl.gz")!r})
{OPEN_LETTERS}""")

    new_letters = stored_host.query(
        "SELECT message_type, recovery_status FROM wh_dead_letters WHERE dead_letter_id <> ALL (%s) ORDER BY 1",
        [old_ids],
    )
    assert new_letters == [
        (archived_type, RecoveryStatus.PERMANENTLY_FAILED),
        ("shop.tasks.ship", RecoveryStatus.PENDING),
        ("shop.tasks.ship", RecoveryStatus.PENDING),
    ]
    assert sum("A test order" in page for page in pages) == 1
    assert sum("Only 3 boxes are left" in page and "B-17" in page for page in pages) == letters_with_diagnostics
