"""The policies, rules, runs and letters of 0.3.0 are converted. Nothing manual or blocked becomes automatic."""

import gzip
import itertools
import json
import random
from datetime import UTC, datetime
from importlib import import_module
from types import SimpleNamespace
from uuid import NAMESPACE_OID, uuid5

import psycopg
import pytest
from psycopg import sql
from psycopg.rows import dict_row

from deadletters.lifecycle.policies.defaults import DEFAULT_POLICIES
from deadletters.models import RecoveryPolicy, RecoveryStatus
from tests.support.host_project import create_database, create_host_project, get_conninfo, load_dump
from tests.system.host.conftest import OLD_DUMP, OLD_SETTINGS

pytestmark = pytest.mark.slow

migration = import_module("deadletters.migrations.0052_one_schedule")

PAST, FUTURE = datetime(2020, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
EXHAUSTED, IMPORTED = "attempts_exhausted", "imported"

POLICIES = {
    "mail": {"source": "wh_inbox", "message_type": "mail.*", "cause": EXHAUSTED, "waits_for_canary": True},
    "billing": {"source": "billing", "message_type": "billing.*", "exhausted_action": "give_up"},
    "receipts": {"source": "billing", "message_type": "billing.receipt", "is_safe_to_repeat": True},
    "charges": {"message_type": "*.charge", "is_automatic": False},
    "shop": {"source": "celery", "message_type": "shop.*", "is_automatic": False},
    "shipping": {"source": "celery", "message_type": "shop.tasks.ship", "cooldown_seconds": 7 * 86_400},
    "terminal": {"message_type": "sync.*", "cause": "terminal"},
}
ALERT_RULES = {
    "chat": ["new_group", "episode", "regression", "needs_person"],
    "mail": ["regression", "new_group", "worker_silent"],
    "pager": ["needs_person"],
}
ADD_ALERT_RULE = """
INSERT INTO deadletters_alert_rules
       (name, kind, channel, source, message_type, minutes, threshold, is_enabled, created_at)
VALUES (%s, %s, %s, '', '', 10, 100, true, '2020-01-01')
"""


def get_id(name):
    return uuid5(NAMESPACE_OID, name)


class OldData:
    """Adds rows to a database of version 0.3.0, as changed copies of those in the dump. Each ID comes from a name."""

    def __init__(self, host):
        self.host, self.positions = host, itertools.count(1)

    def copy(self, table, where, **changes):
        statement = sql.SQL(
            "INSERT INTO {0} SELECT (jsonb_populate_record(t, %s)).* FROM (SELECT * FROM {0} WHERE {1} LIMIT 1) r,"
            " jsonb_populate_record(NULL::{0}, to_jsonb(r)) t RETURNING 1"
        ).format(sql.Identifier(table), sql.SQL(where))
        assert self.host.query(statement, [json.dumps(changes, default=str)])

    def add_policy(self, name, **fields):
        values = {"id": 100 + next(self.positions), "name": name, "cause": IMPORTED, "max_recoveries": 3} | fields
        self.copy("deadletters_recovery_policies", "name = 'any other reason'", **values)

    def add_letter(self, name, source, message_type, sends=0, **fields):
        """`sends` is the number of times that the letter's item has sent it in vain."""
        self.copy(
            "wh_dead_letters",
            f"source_table = '{source}' AND recovery_status = 0 AND owner IS NULL",
            dead_letter_id=get_id(name),
            source_id=get_id(name),
            owner=name,
            message_type=message_type,
            occurrence_count=sends + 1,
            **{"next_recovery_at": FUTURE, "row_version": 1, "dead_lettered_at": PAST} | fields,
        )
        for number in range(1, sends + 2):
            is_sent = number <= sends or fields.get("recovery_status") == RecoveryStatus.RECOVERING
            self.copy(
                "deadletters_occurrences",
                "recovery_sent_at IS NULL AND import_key IS NULL",
                id=100 + next(self.positions),
                dead_letter_id=get_id(name),
                number=number,
                **({"recovery_item_id": get_id(name), "recovery_sent_at": PAST} if is_sent else {}),
            )

    def add_run(self, name, source, *, waits, **fields):
        ((group_id, plan),) = self.host.query(
            "SELECT f.group_id, r.plan FROM wh_dead_letters l, deadletters_group_fingerprints f,"
            " deadletters_recovery_runs r WHERE f.fingerprint = l.error_fingerprint AND l.source_table = %s LIMIT 1",
            [source],
        )
        values = {"kind": "schedule", "sources": [source], "plan": plan | {"canary": 0}}
        if waits:
            values |= {"group_id": group_id, "plan": plan | {"wait_seconds": 86_400}, "has_passed_canary": True}
            values |= {"waiting_since": PAST, "next_probe_at": FUTURE, "wait_ends_at": FUTURE}
        self.copy("deadletters_recovery_runs", "state = 'running'", run_id=get_id(name), **values | fields)

    def add_item(self, name, run, **fields):
        ids = {"item_id": get_id(name), "dead_letter_id": get_id(name), "run_id": get_id(run)}
        self.copy("deadletters_recovery_items", "state = 'waiting'", position=next(self.positions), **ids | fields)


def add_runs(old):
    old.add_run("outage", "wh_inbox", waits=True)
    old.add_run("paused outage", "wh_inbox", waits=True, state="paused", created_at=PAST)
    old.add_run("scan", "wh_outbox", waits=False)
    old.add_run("paused scan", "wh_outbox", waits=False, state="paused")
    old.add_run("manual wait", "rabbitmq", waits=True, kind="manual")
    for name, run, source, sends in [
        ("waiting", "outage", "wh_inbox", 1),
        ("tried often", "outage", "wh_inbox", 5),
        ("in paused outage", "paused outage", "wh_inbox", 0),
        ("in scan", "scan", "wh_outbox", 0),
        ("in paused scan", "paused scan", "wh_outbox", 0),
    ]:
        old.add_letter(name, source, "mail.Send", sends)
        old.add_item(name, run)
    sent = {"sent_at": PAST, "deadline_at": FUTURE}
    recovering = {"recovery_status": RecoveryStatus.RECOVERING, "last_event": "send"}
    old.add_letter("in flight", "wh_inbox", "mail.Send", current_item_id=get_id("in flight"), **recovering)
    old.add_item("in flight", "outage", state="sent", is_probe=True, **sent)
    for name, fields in {
        "failed again": {"state": "failed_again"},
        "set aside": {"state": "failed_again", "reason": "kept_failing"},
        "failed differently": {"state": "failed_differently"},
    }.items():
        old.add_letter(name, "wh_inbox", "report.Build", 1, current_item_id=get_id(name), failure_reason=4)
        old.add_item(name, "manual wait", ended_at=PAST, **sent | fields)


def add_letters(old):
    due = {"next_recovery_at": PAST}
    old.add_letter("at its limit", "billing", "billing.sync", recovery_attempts=3, **due)
    old.add_letter("opted out", "billing", "billing.charge", **due)
    old.add_letter("sent three times", "billing", "billing.receipt", repeat_count=3, **due)
    old.add_letter("sent ten times", "billing", "billing.receipt", repeat_count=10, **due)
    error = "billiard.exceptions.SoftTimeLimitExceeded: SoftTimeLimitExceeded()"
    old.add_letter("timed out", "billing", "billing.sync", error_text=error, **due)
    old.add_letter("no handler", "wh_inbox", "report.Build", cause="no_handler", **due)
    headers = {"id": "a", "root_id": "a", "celery_beat_task": True}
    old.add_letter("periodic", "celery", "sync", metadata={"headers": headers})
    old.add_letter("subtask", "celery", "sync", metadata={"headers": headers | {"id": "b", "parent_id": "a"}})


@pytest.fixture(scope="module")
def old_database():
    with create_database() as database:
        load_dump(database, gzip.decompress(OLD_DUMP.read_bytes()).decode())
        yield database


@pytest.fixture(scope="module")
def upgrade(tmp_path_factory, old_database):
    """A project that has been upgraded and has then run the schedule once, and the output of `migrate`."""
    with create_host_project(tmp_path_factory.mktemp("policies"), template=old_database) as host:
        host.append("mysite/settings.py", OLD_SETTINGS)
        host.query("UPDATE wh_dead_letters SET next_recovery_at = NULL")
        old = OldData(host)
        for name, fields in POLICIES.items():
            old.add_policy(name, **fields)
        add_runs(old)
        add_letters(old)
        host.query("DELETE FROM deadletters_alerts")
        host.query("DELETE FROM deadletters_alert_rules")
        for channel, kinds in ALERT_RULES.items():
            for kind in kinds:
                host.query(ADD_ALERT_RULE, [kind, kind, channel])
        host.query(
            "INSERT INTO deadletters_alerts (rule_id, key, last_seen_at)"
            " SELECT id, kind, now() FROM deadletters_alert_rules"
        )

        output = host.manage("migrate").stdout
        host.evaluate("""
            from deadletters.recovery import dispatcher, scheduler

            dispatcher.dispatch_runs(60)
            scheduler.recover_due(seconds=60)
            dispatcher.dispatch_runs(60)
        """)
        yield SimpleNamespace(host=host, output=output)


def test_manual_policies_come_first_and_automatic_ones_follow_by_rank(upgrade):
    assert upgrade.host.query(
        "SELECT name, mode, max_recoveries, first_delay_seconds FROM deadletters_recovery_policies"
        " WHERE NOT is_default ORDER BY position"
    ) == [
        ("charges", "manual", 10, 60),
        ("shop", "manual", 10, 60),
        ("receipts", "repeat", 3, 3600),
        ("shipping", "recover", 3, 86_400),
        ("billing", "recover", 3, 3600),
        ("mail", "recover", 3, 60),
        ("terminal", "recover", 3, 3600),
    ]


def test_defaults_equal_those_of_a_new_database(upgrade):
    fields = ("name", "position", "cause", "failure_reason", "mode", "max_recoveries", "first_delay_seconds")
    fields += ("retries_after_deploy",)
    statement = f"SELECT {', '.join(fields)} FROM deadletters_recovery_policies WHERE is_default ORDER BY position"
    new = [RecoveryPolicy(**values) for values in DEFAULT_POLICIES]

    assert upgrade.host.query(statement) == [tuple(getattr(policy, name) for name in fields) for policy in new]


def test_changes_in_what_the_policies_cover_are_reported(upgrade):
    reported = [line.split('"')[1::2] for line in upgrade.output.splitlines() if "automatic policy" in line]

    assert reported == [["shipping", "shop"], ["terminal"]]


@pytest.mark.parametrize(
    ("name", "decision", "sends"),
    [
        ("waiting", "queued", 2),
        ("in flight", "sent", 1),
        ("tried often", "exhausted", 5),
        ("in paused outage", "run_paused", 0),
        ("in scan", "queued", 1),
        ("in paused scan", "run_paused", 0),
        ("set aside", "manual", 0),
        ("failed differently", "manual", 0),
        ("at its limit", "exhausted", 3),
        ("opted out", "manual", 0),
        ("sent three times", "exhausted", 3),
        ("sent ten times", "inspect", 10),
        ("timed out", "has_warnings", 0),
        ("no handler", "awaits_handler", 0),
    ],
)
def test_letter_continues_where_it_was(upgrade, name, decision, sends):
    statement = """
        SELECT d.decision, l.recovery_attempts
          FROM wh_dead_letters l, deadletters_decide(ARRAY[l.dead_letter_id], now()) d WHERE l.owner = %s
    """

    assert upgrade.host.query(statement, [name]) == [(decision, sends)]


def test_manual_run_that_waited_is_stopped_and_sends_nothing(upgrade):
    run = "SELECT state, stop_reason FROM deadletters_recovery_runs WHERE run_id = %s"
    items = "SELECT item_id FROM deadletters_recovery_items WHERE run_id = %s AND state IN ('waiting', 'sent')"

    assert upgrade.host.query(run, [get_id("manual wait")]) == [("stopped", "pace_removed")]
    assert upgrade.host.query(items, [get_id("manual wait")]) == []


def test_send_in_flight_is_counted_so_that_it_can_be_taken_back(upgrade):
    statement = "SELECT is_recovery_counted FROM deadletters_occurrences WHERE dead_letter_id = %s"

    assert upgrade.host.query(statement, [get_id("in flight")]) == [(True,)]


def test_only_the_calls_of_beat_are_marked_as_periodic(upgrade):
    assert upgrade.host.query("SELECT owner FROM wh_dead_letters WHERE origin ? 'is_periodic'") == [("periodic",)]


def test_policies_and_runs_survive_a_reversal_and_another_upgrade(upgrade, tmp_path):
    statements = (
        "SELECT name, position, is_default, mode, max_recoveries FROM deadletters_recovery_policies ORDER BY id",
        "SELECT run_id, state, has_gate FROM deadletters_recovery_runs ORDER BY run_id",
    )
    with create_host_project(tmp_path, template=upgrade.host.database) as host:
        host.manage("migrate", "deadletters", "0050")
        host.manage("migrate")

        assert list(map(host.query, statements)) == list(map(upgrade.host.query, statements))


SELECTORS = {
    "source": ["", "shop"],
    "message_type": ["", "*", "shop.*", "*.charge", "shop.charge", "shop.charge"],
    "error_class": ["", "", "Declined"],
    "error_code": ["", "", "", "402"],
    "cause": ["", EXHAUSTED, IMPORTED, IMPORTED, "no_handler"],
    "failure_reason": [None, None, 4, 6],
}
FAILURES = [
    {"source_table": source, "cause": cause, "source_reason": source_reason, "message_type": message_type}
    | {"failure_reason": reason, "error_class": error_class, "error_code": code}
    for (source, cause, source_reason), message_type, reason, (error_class, code) in itertools.product(
        [
            ("wh_inbox", EXHAUSTED, None),
            ("wh_inbox", "no_handler", None),
            ("shop", IMPORTED, None),
            ("shop", IMPORTED, "worker_lost"),
        ],
        ["shop.charge", "shop.mail", "bank.charge"],
        [4, 6, 99],
        [("", ""), ("Declined", ""), ("Declined", "402")],
    )
]
STORE_FAILURES = """
CREATE TEMPORARY TABLE failures AS
SELECT number, jsonb_populate_record(NULL::wh_dead_letters, failure) AS letter
  FROM jsonb_array_elements(%s) WITH ORDINALITY AS f(failure, number)
"""
STORE_POLICIES = """
INSERT INTO deadletters_recovery_policies
SELECT * FROM jsonb_populate_recordset(NULL::deadletters_recovery_policies, %s)
"""
LIST_AUTOMATIC = """
SELECT number FROM failures LEFT JOIN deadletters_evaluate_policy(deadletters_get_facts(letter)) p ON true
 WHERE p.max_recoveries > 0
"""
LIST_AUTOMATIC_BEFORE = """
SELECT number FROM failures LEFT JOIN deadletters_get_policy(letter) p ON true
 WHERE p.max_recoveries > 0 OR (letter).cause = 'no_handler' AND NOT (p.is_automatic OR p.is_opted_out)
"""


def choose_policies(generator, defaults):
    """Return the defaults, of which some are edited, and a few random policies that version 0.3.0 allowed."""
    policies = [policy | {"is_automatic": policy["is_automatic"] ^ (generator.random() < 0.1)} for policy in defaults]
    for number in range(generator.randint(1, 8)):
        policy = defaults[0] | {name: generator.choice(values) for name, values in SELECTORS.items()}
        if generator.random() < 0.3:  # Policies for one task have the most rules.
            policy |= {"source": "shop", "message_type": "shop.charge", "cause": IMPORTED}
        policy |= {"id": 100 + number, "max_recoveries": generator.choice([0, 3, 3])}
        policy["is_automatic"] = bool(policy["cause"]) and generator.random() < 0.8
        names_one_task = policy["source"] and policy["message_type"] == "shop.charge"
        policy["is_safe_to_repeat"] = bool(policy["is_automatic"] and names_one_task) and generator.random() < 0.5
        policies.append(policy)
    return list({tuple(policy[name] for name in SELECTORS): policy for policy in policies}.values())


def list_failures(connection, statement, policies):
    with connection.transaction(force_rollback=True):
        connection.execute("DELETE FROM deadletters_recovery_policies")
        connection.execute(STORE_POLICIES, [json.dumps(policies)])
        return {number for (number,) in connection.execute(statement)}


def test_no_list_of_policies_sends_a_failure_that_it_did_not_send_before(old_database, upgrade):
    generator, failures = random.Random(0), json.dumps(FAILURES)
    with (
        psycopg.connect(get_conninfo(old_database)) as old,
        psycopg.connect(get_conninfo(upgrade.host.database)) as new,
    ):
        defaults = old.cursor(row_factory=dict_row).execute("TABLE deadletters_recovery_policies").fetchall()
        for connection in (old, new):
            connection.execute("SET jit = off")
            connection.execute(STORE_FAILURES, [failures])
        for _ in range(500):
            policies = choose_policies(generator, defaults)
            models = [SimpleNamespace(**row, pk=row["id"], first_delay_seconds=0) for row in policies]
            converted = [vars(policy) | {"retries_after_deploy": False} for policy in migration.convert_list(models)]

            before = list_failures(old, LIST_AUTOMATIC_BEFORE, policies)
            after = list_failures(new, LIST_AUTOMATIC, converted)

            assert [FAILURES[number - 1] for number in after - before] == [], json.dumps(policies[len(defaults) :])


def test_overlapping_alert_rules_become_one(upgrade):
    assert upgrade.host.query("SELECT channel, kind, scope FROM deadletters_alert_rules ORDER BY 1, 2") == [
        ("chat", "incident", "all"),
        ("mail", "incident", "new"),
        ("mail", "worker_silent", "all"),
        ("pager", "incident", "needs_person"),
    ]


def test_upgrade_announces_no_history_but_the_letters_that_are_held_afterwards(upgrade):
    notifications = upgrade.host.evaluate("""
        from deadletters.alerts.services import check_rules
        from deadletters.models import AlertRule
        from deadletters.triage.groups.refingerprint import update_groups

        update_groups()
        AlertRule.objects.exclude(kind="incident").update(is_enabled=False)
        result = []
        assert not check_rules(lambda _channel, notification: result.append(notification.title + notification.body))[1]
    """)

    assert notifications
    assert [text for text in notifications if "(earlier letters)" not in text] == []
    assert [text for text in notifications if "without success" not in text and "upgrade held" not in text] == []
