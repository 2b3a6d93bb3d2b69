"""Reversing the migrations leaves only values that version 0.9.0 can read, and the upgrade can then be repeated."""

import pytest

from deadletters.models import RecoveryStatus
from tests.system.host.test_stored_data import stored_host as stored_host

pytestmark = pytest.mark.slow

# The letters of orders 1 to 5 have one group. A different error makes the upgrade split that group.
SPLIT_GROUP = """
UPDATE wh_dead_letters SET error_text = 'KeyError: split' WHERE envelope #>> '{event_data,order}' = '5';
UPDATE deadletters_group_fingerprints SET site = NULL
 WHERE (fingerprint, version) IN (
       SELECT error_fingerprint, 4 FROM wh_dead_letters WHERE error_text = 'KeyError: split');
"""
# Each new letter's message type is the name by which the test finds it.
FILL = """
from datetime import timedelta
from uuid import uuid4

from celery import Celery
from django.contrib.auth.models import User
from django.utils import timezone

from deadletters.contents.errors.fingerprints import compute_fingerprint
from deadletters.contrib.alerts.models import AlertRule
from deadletters.groups import merging, refingerprint, rollup
from deadletters.groups.services import change_group
from deadletters.letters import saved_views, search_index
from deadletters.models import DeadLetter, FailureGroup, LegalHold, RecoveryRun, Schedule, TaskCount
from deadletters.monitoring.schedules import entries
from deadletters.notes.services import add_note, add_subject_note

user, now = User.objects.create(username="lena", is_superuser=True), timezone.now()

def create_letter(name, error="OSError: common", **fields):
    fingerprint = compute_fingerprint(error, cause="attempts_exhausted", reason=99, message_type=name)
    return DeadLetter.objects.create(
        dead_letter_id=uuid4(), source_table="wh_inbox", source_id=uuid4(), message_type=name, failure_reason=99,
        envelope='{"event_data": {"order": 60}}', metadata='{"unset": "note"}', attempts_when_dlq=1, generation="b",
        cause="attempts_exhausted", error_text=error, error_fingerprint=fingerprint.value, error_fingerprint_version=5,
        diagnostics={"log": []}, **fields,
    )

def get_group(letter):
    return FailureGroup.objects.get(fingerprints__fingerprint=letter.error_fingerprint, fingerprints__version=5)

for status, name in [(1, "recovering"), (2, "held"), (4, "given up")]:
    for reason in ("erased", "older_run"):
        create_letter(f"{reason}, {name}", recovery_status=status, hold_reason=reason)
create_letter("refused, held", recovery_status=2, hold_reason="refused")
new, merged, target = (create_letter(name, f"{name.title()}Error: x") for name in ("new", "merged", "target"))
refingerprint.update_groups()
change_group(group_id=get_group(new).pk, user=user, changes={"operator_disposition": 2, "ticket": "T-1"})
LegalHold.objects.create(group_id=get_group(new).pk, reason="Audit", placed_by="lena")
add_note(group_id=get_group(new).pk, text="Wait for the fix", user=user)
add_subject_note(subject_type="order", subject_id="61", text="Refunded", user=user)
merging.merge_groups(target_id=get_group(target).pk, merged_ids=[get_group(merged).pk], user=user)
create_letter("unchecked", "UncheckedError: x")
rollup.roll_up()
create_letter("uncounted", "UncountedError: x")

run = RecoveryRun.objects.create(
    run_id=uuid4(), kind="manual", state="finished", finished_at=now, scope={"filter": {"schedule": "1"}}, plan={}
)
for position, (name, reason) in enumerate([("older_run, held", "older_run"), ("new", "changed")]):
    letter = DeadLetter.objects.get(message_type=name)
    fields = {"position": position, "cycle": 1, "row_version": 1, "state": "skipped", "ended_at": now}
    run.items.create(item_id=uuid4(), dead_letter_id=letter.pk, reason=reason, **fields)
saved_views.create_view(user=user, name="Carts", query="schedule=1", is_shared=True)
AlertRule.objects.create(name="Queues", kind="no_worker", channel="ops")

for name in ("early", "monthly"):
    Schedule.objects.create(app="x", name=name, timing={}, is_placeholder=True, counts_from=now)
for app_name in ("first", "second"):
    app = Celery(app_name, set_as_current=False)
    item = {"task": f"{app_name}.bill", "schedule": timedelta(days=30), "options": {"countdown": 5}}
    app.conf.beat_schedule = {"monthly": item, "recent": item | {"task": "queues.send", "args": ["carts.ClearOld"]}}
    entries.report(app)
Schedule.objects.update(counts_from="2020-01-01T00:00Z", succeeded_at="2021-01-01T00:00Z")
counts = {"succeeded": 1, "failed": 0, "logged_error": 0, "succeeded_since_failure": 0, "last_success_at": now}
TaskCount.objects.create(source="wh_inbox", task="carts.ClearOld", hour=now, **counts)
search_index.clear_index()
"""
REGROUP = """
from deadletters.groups.refingerprint import update_groups

update_groups()
"""

CONTENTS = [
    *(f"SELECT w::text FROM {table} w" for table in ("wh_inbox", "wh_outbox", "wh_perspective_events")),
    """SELECT dead_letter_id, recovery_status, operator_disposition, envelope::text, metadata::text, origin::text,
              error_text FROM wh_dead_letters""",
    "SELECT id, dead_letter_id, group_id, subject_key, text FROM deadletters_notes",
    # Version 0.9.0 refuses a filter that it does not know. Removing the term would select more letters.
    "SELECT run_id, scope::text FROM deadletters_recovery_runs",
    "SELECT id, query FROM deadletters_saved_views",
    # It skips a rule of an unknown kind, which works again after the next upgrade.
    "SELECT id, kind, is_enabled FROM deadletters_alert_rules",
]
HOLDS = "SELECT message_type, hold_reason FROM wh_dead_letters WHERE message_type LIKE '%, %'"
GROUPS = """
SELECT l.dead_letter_id, f.group_id FROM wh_dead_letters l JOIN deadletters_group_fingerprints f
    ON (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version)
"""
VERSIONS = "SELECT DISTINCT error_fingerprint_version FROM wh_dead_letters WHERE "
WRONG_COUNTS = f"""
SELECT title FROM deadletters_failure_groups g
 WHERE letters <> (SELECT count(*) FROM ({GROUPS}) l WHERE l.group_id = g.group_id)
"""


def read_contents(host):
    return [set(host.query(query)) for query in CONTENTS]


def check_holds(host):
    assert dict(host.query(HOLDS)) == {
        "erased, recovering": "noted",
        "erased, held": "inspect",
        "erased, given up": "inspect",
        "older_run, recovering": "inspect",
        "older_run, held": "inspect",
        "older_run, given up": "inspect",
        "refused, held": "refused",
    }
    reasons = host.query("SELECT reason FROM deadletters_recovery_items WHERE state = 'skipped' ORDER BY position")
    assert reasons == [("held",), ("changed",)]


def check_fingerprints(host):
    is_changed = "(generation = 'b' OR error_text = 'KeyError: split')"
    assert host.query(VERSIONS + is_changed) == [(3,)]
    assert host.query(f"{VERSIONS} NOT {is_changed} AND envelope #>> '{{event_data,order}}' = '4'") == [(5,)]
    assert not host.query("SELECT fingerprint FROM deadletters_group_fingerprints WHERE version > 3 AND site IS NULL")
    replaced = host.query("""
        SELECT f.replaces FROM deadletters_group_fingerprints f JOIN wh_dead_letters l
            ON (f.fingerprint, f.version, l.error_text) = (l.error_fingerprint, 5, 'KeyError: split')
    """)
    assert replaced == [([],)]
    assert host.query("""
        SELECT a.alias FROM deadletters_group_aliases a, wh_dead_letters l
         WHERE l.message_type = 'merged' AND a.snapshot -> 'fingerprints' @> jsonb_build_array(
               jsonb_build_array(l.error_fingerprint, 3))
    """)


def check_schedules(host):
    entries = host.query("""
        SELECT name, task, timing ? 'countdown', extract(year FROM counts_from + '1 day')::integer
          FROM deadletters_schedules ORDER BY name
    """)
    assert entries == [("monthly", "second.bill", False, 2021), ("recent", "queues.send", False, 2020)]
    assert not host.query("SELECT name FROM queues_due_work WHERE name = 'schedules reported'")


@pytest.mark.parametrize("version", ["0.9.0"])
def test_reversal_converts_new_values_and_keeps_messages_letters_and_notes(stored_host):
    host = stored_host
    host.query(SPLIT_GROUP)
    host.manage("migrate")
    host.evaluate(FILL)
    contents, groups = read_contents(host), set(host.query(GROUPS))

    host.manage("migrate", "queues", "0004")

    assert read_contents(host) == contents
    assert set(host.query(GROUPS)) == groups
    check_holds(host)
    check_fingerprints(host)
    check_schedules(host)
    assert not host.query("SELECT rules_version FROM deadletters_index_versions")

    host.manage("migrate")
    assert read_contents(host) == contents
    host.evaluate(REGROUP)

    assert host.query(VERSIONS + "error_fingerprint_version > 2") == [(5,)]
    assert groups < set(host.query(GROUPS))  # The uncounted letter has its group now.
    assert not host.query(WRONG_COUNTS)
    check_holds(host)
    held = host.query("SELECT recovery_status FROM wh_dead_letters WHERE message_type = 'new' OR message_type ~ 'held'")
    assert held == [(RecoveryStatus.HELD,)] * 4
