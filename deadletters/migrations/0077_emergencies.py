"""Replace the incidents of groups, and the stalls, with incidents of one error in one lane.

Each open page keeps its key, so that it still resolves. An incident keeps the severity that has been announced, so that
nothing is announced again. The severities are 0 (none), 1 (retrying), 2 (needs attention) and 3 (emergency).
"""

import json
from datetime import timedelta
from typing import Any

import django.core.validators
import django.db.models.deletion
from django.db import migrations, models
from django.utils import timezone

from deadletters.contents.errors.fingerprints import compute_fingerprint
from queues.sql import RunPostgreSQL

OUTAGE_REASONS = (1, 2, 8)
MAX_STALLED_MESSAGES = 100
"""The failing messages of a stall that are converted. The next checks add the others."""
QUEUES = {
    "wh_inbox": ("InboxMessage", "message_type"),
    "wh_outbox": ("OutboxMessage", "destination"),
    "wh_perspective_events": ("PerspectiveEvent", "perspective_name"),
}

# These triggers use the table's old name. `migrate` installs the new ones after its last migration.
DROP_TRIGGERS = """
DROP FUNCTION IF EXISTS
    deadletters_note_new_letters, deadletters_note_changed_letter, deadletters_forget_incident_letters CASCADE
"""

KEEP_THRESHOLD = "UPDATE deadletters_alert_rules SET emergency_threshold = 1 WHERE kind = 'incident'"

OPEN_PAGES = """
INSERT INTO deadletters_alerts (rule_id, key, last_seen_at)
SELECT rule_id, CASE paged_queue WHEN '' THEN 'incident-' || id ELSE 'stall-' || paged_queue END, started_at
  FROM deadletters_incidents WHERE named_tasks || overdue_tasks <> '{}'
UNION ALL
SELECT rule_id, 'stall-' || source, called_at FROM deadletters_stalls WHERE called_at IS NOT NULL
ON CONFLICT DO NOTHING
"""

SPLIT_INCIDENTS = """
WITH parts AS MATERIALIZED (
    SELECT n.incident_id AS old_id, l.source_table AS source,
           left(coalesce(CASE l.source_table WHEN 'wh_outbox' THEN l.destination
                                             WHEN 'wh_perspective_events' THEN l.perspective_name END,
                         l.message_type), 5000) AS lane,
           coalesce(l.error_fingerprint, '') AS fingerprint,
           CASE WHEN 'terminal' IN (l.cause, l.source_reason) THEN 'terminal'
                WHEN l.failure_reason IN (1, 2, 8) OR l.recovery_attempts > 0 OR l.next_recovery_at IS NOT NULL
                    THEN 'outage'
                ELSE 'error' END AS category,
           gen_random_uuid() AS id, array_agg(n.id) AS row_ids,
           array_agg(DISTINCT left(l.message_type, 5000)) AS tasks,
           bool_or(l.recovery_status IN (0, 1, 2) AND l.operator_disposition <> 2) AS has_open_letters,
           bool_or(l.operator_disposition = 2 AND EXISTS (
               SELECT FROM queues_stream_blocks b
                WHERE b.dead_letter_id = l.dead_letter_id
                  AND EXISTS (SELECT FROM wh_inbox WHERE stream_id = b.stream_id AND processed_at IS NULL
                              UNION ALL
                              SELECT FROM wh_outbox WHERE stream_id = b.stream_id AND processed_at IS NULL
                              UNION ALL
                              SELECT FROM wh_perspective_events
                               WHERE stream_id = b.stream_id AND perspective_name = l.perspective_name)
           )) AS has_held_block
      FROM deadletters_incident_messages n JOIN wh_dead_letters l USING (dead_letter_id)
     WHERE n.incident_id IS NOT NULL
     GROUP BY 1, 2, 3, 4, 5
), created AS (
    INSERT INTO deadletters_incidents (
           id, rule_id, source, lane, category, fingerprint, error_title, started_at, last_failed_at, is_new_error,
           regressed_at, recurrences, severity, emergency, page_id, notified_at, announced_size, outcomes, due_at,
           group_id, is_announced, has_ended, named_tasks, overdue_tasks, paged_queue)
    SELECT p.id, i.rule_id, p.source, p.lane, p.category, p.fingerprint, '', i.started_at, i.last_failed_at,
           i.is_new_error, i.regressed_at, 0,
           CASE WHEN page.id IS NOT NULL THEN 3
                WHEN i.is_announced AND p.has_held_block THEN 2
                WHEN i.is_announced AND (p.has_open_letters OR NOT i.has_ended) THEN 1
                ELSE 0 END,
           CASE WHEN page.id IS NULL THEN ''
                WHEN p.category = 'terminal' THEN 'terminal_letters'
                WHEN p.category = 'outage' THEN 'outage'
                ELSE 'errors' END,
           page.id, CASE WHEN i.is_announced THEN now() END,
           CASE WHEN i.is_announced THEN cardinality(p.row_ids) ELSE 0 END, '{}', coalesce(i.due_at, now()),
           i.group_id, false, false, '{}', '{}', ''
      FROM parts p
      JOIN deadletters_incidents i ON i.id = p.old_id
      LEFT JOIN deadletters_alerts page ON page.rule_id = i.rule_id AND page.key = CASE
           WHEN p.tasks && (i.named_tasks || i.overdue_tasks)
               THEN CASE i.paged_queue WHEN '' THEN 'incident-' || i.id ELSE 'stall-' || i.paged_queue END
           WHEN p.has_open_letters AND EXISTS (
                SELECT FROM deadletters_stalls s
                 WHERE (s.rule_id, s.source, s.lane) = (i.rule_id, p.source, p.lane)
                   AND s.called_at IS NOT NULL AND s.started_at <= i.last_failed_at)
               THEN 'stall-' || p.source END
)
UPDATE deadletters_incident_messages n SET incident_id = moved.id
  FROM (SELECT id, unnest(row_ids) AS row_id FROM parts) moved WHERE n.id = moved.row_id
"""

# The old incidents, which have no source, now have only the rows of deleted letters. They stay as finished incidents,
# which tell a rule that their errors and regressions are not new.
FORGET_DELETED_LETTERS = """
DELETE FROM deadletters_incident_messages WHERE incident_id IN (SELECT id FROM deadletters_incidents WHERE source = '')
"""
FINISH_OLD_INCIDENTS = """
UPDATE deadletters_incidents i
   SET due_at = NULL, fingerprint = coalesce(
       (SELECT min(f.fingerprint) FROM deadletters_group_fingerprints f WHERE f.group_id = i.group_id), '')
 WHERE source = ''
"""

STATEMENTS = [KEEP_THRESHOLD, OPEN_PAGES, SPLIT_INCIDENTS, FORGET_DELETED_LETTERS, FINISH_OLD_INCIDENTS]


def convert_stalls(apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    for stall in apps.get_model("deadletters", "Stall").objects.all():
        if stall.is_announced:
            convert_announced_stall(apps, stall, schema_editor.connection)
        else:
            convert_unannounced_stall(stall)


def convert_announced_stall(apps: Any, stall: Any, connection: Any) -> None:
    """Add the failing messages of a stall to incidents. A stall without any was not being drained."""
    model_name, lane_field = QUEUES[stall.source]
    messages = apps.get_model("queues", model_name).objects.filter(
        **{lane_field: stall.lane}, processed_at=None, dead_letter_id=None
    )
    circuits = apps.get_model("queues", "Destination").objects.filter(name=stall.lane, failures__gt=0)
    circuit = circuits.first() if stall.source == "wh_outbox" else None
    failing = messages if circuit else messages.filter(failing_since__isnull=False)
    for message in failing.order_by("failing_since", "position")[:MAX_STALLED_MESSAGES].iterator(chunk_size=10):
        if circuit:
            category = "error" if "no route" in (circuit.last_error or "") else "outage"
            incident = save_incident(stall, category, "", "Destination unreachable")
        else:
            incident = save_incident(stall, *describe_error(stall, message, connection))
        stall.rule.incident_messages.get_or_create(
            incident=incident,
            message_id=message.pk,
            defaults={"first_failed_at": message.failing_since or stall.started_at},
        )
    if stall.called_at and messages.exists() and not failing.exists():
        save_incident(stall, "not_drained", "", "Overdue messages")


def convert_unannounced_stall(stall: Any) -> None:
    """Give a stall the rest of its five minutes. The incident ends silently if its lane is drained by then."""
    stall.rule.incidents.create(
        source=stall.source,
        lane=stall.lane,
        category="not_drained",
        error_title="Overdue messages",
        started_at=stall.started_at,
        last_failed_at=stall.started_at,
        due_at=stall.started_at + timedelta(minutes=5),
    )


def describe_error(stall: Any, message: Any, connection: Any) -> tuple[str, str, str]:
    """Return the category, the fingerprint and the title of a queued message's error."""
    reason = 5 if message.failure_reason in (None, 99) else message.failure_reason
    message_type = getattr(message, "message_type", "")
    custom_key = ((message.failure_detail or {}).get("detail") or {}).get("error_fingerprint")
    error = compute_fingerprint(
        message.error, cause="attempts_exhausted", reason=reason, message_type=message_type, custom_key=custom_key
    )
    facts = {
        "source_table": stall.source,
        "message_type": message_type,
        "cause": "attempts_exhausted",
        "failure_reason": reason,
        "error_class": error.error_class,
        "error_code": error.error_code,
    }
    with connection.cursor() as cursor:
        cursor.execute("SELECT max_recoveries > 0 FROM deadletters_evaluate_policy(%s)", [json.dumps(facts)])
        (has_policy,) = cursor.fetchone()
    category = "outage" if reason in OUTAGE_REASONS or has_policy else "error"
    # Unlike the error's title, its class cannot quote a secret of the payload.
    return category, error.value, error.error_class.rpartition(".")[2] or "An error"


def save_incident(stall: Any, category: str, fingerprint: str, title: str) -> Any:
    """Return the incident for one error of a stall. The stall's letters may have started it already."""
    now = timezone.now()
    key = {"source": stall.source, "lane": stall.lane, "category": category, "fingerprint": fingerprint}
    page = stall.rule.alerts.get(key=f"stall-{stall.source}") if stall.called_at else None
    incidents = stall.rule.incidents
    incident = incidents.filter(**key, page=page, last_failed_at__gte=stall.started_at).first()
    if incident is None:
        incident = incidents.model(**key, rule=stall.rule, page=page, error_title=title, started_at=stall.started_at)
    incident.severity = 3 if page else 1
    if page:
        incident.emergency = "errors" if category == "error" else category
    incident.last_failed_at = incident.notified_at = now
    incident.due_at = stall.started_at
    incident.announced_size += 1
    incident.save()
    return incident


def add_to_incident(name: str, field: Any) -> migrations.AddField:
    return migrations.AddField(model_name="incident", name=name, field=field)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0076_keep_letters_unsent"), ("queues", "0008_pause_per_user")]

    operations = [
        RunPostgreSQL(DROP_TRIGGERS, migrations.RunSQL.noop),
        migrations.AddField(
            model_name="alertrule",
            name="emergency_threshold",
            field=models.PositiveIntegerField(
                db_default=2,
                default=2,
                help_text=(
                    "An incident is an emergency once this many messages of one type fail with an unexpected error."
                ),
                validators=[django.core.validators.MinValueValidator(1), django.core.validators.MaxValueValidator(100)],
                verbose_name="emergency threshold (messages)",
            ),
        ),
        migrations.AlterField(
            model_name="alertrule",
            name="outage_minutes",
            field=models.PositiveIntegerField(
                db_default=60,
                default=60,
                help_text="An incident is an emergency once an outage has lasted this long. Retries continue.",
                validators=[
                    django.core.validators.MinValueValidator(1),
                    django.core.validators.MaxValueValidator(525600),
                ],
                verbose_name="outage limit (minutes)",
            ),
        ),
        migrations.AlterField(
            model_name="alertrule",
            name="scope",
            field=models.CharField(
                choices=[
                    ("all", "All incidents"),
                    ("new", "Only new errors and regressions"),
                    ("needs_person", "Only emergencies"),
                ],
                db_default="all",
                default="all",
                help_text="Which incidents to notify about.",
                max_length=20,
                verbose_name="incidents",
            ),
        ),
        migrations.RenameModel(old_name="IncidentLetter", new_name="IncidentMessage"),
        migrations.AlterModelTable(name="incidentmessage", table="deadletters_incident_messages"),
        migrations.AlterField(
            model_name="incidentmessage",
            name="rule",
            field=models.ForeignKey(
                db_constraint=False,
                db_index=False,
                on_delete=django.db.models.deletion.DO_NOTHING,
                related_name="incident_messages",
                to="deadletters.alertrule",
            ),
        ),
        migrations.AlterField(model_name="incidentmessage", name="dead_letter_id", field=models.UUIDField(null=True)),
        migrations.AddField(model_name="incidentmessage", name="message_id", field=models.UUIDField(null=True)),
        migrations.AddIndex(
            model_name="incidentmessage",
            index=models.Index(
                condition=models.Q(("message_id__isnull", False)),
                fields=["message_id"],
                name="deadletters_incident_queued",
            ),
        ),
        migrations.RemoveIndex(model_name="incident", name="deadletters_incidents_group"),
        migrations.AlterField(model_name="incident", name="group_id", field=models.UUIDField(null=True)),
        migrations.RenameField(model_name="incident", old_name="announced_letters", new_name="announced_size"),
        add_to_incident("source", models.TextField(default="")),
        add_to_incident("lane", models.TextField(default="")),
        add_to_incident(
            "category",
            models.TextField(
                choices=[
                    ("outage", "Outage"),
                    ("terminal", "Terminal"),
                    ("error", "Error"),
                    ("not_drained", "Not Drained"),
                ],
                default="error",
            ),
        ),
        add_to_incident("fingerprint", models.CharField(default="", max_length=16)),
        add_to_incident("error_title", models.TextField(default="")),
        add_to_incident("recurrences", models.IntegerField(default=0)),
        add_to_incident(
            "severity",
            models.IntegerField(
                choices=[(0, "None"), (1, "Retrying"), (2, "Needs Attention"), (3, "Emergency")], default=0
            ),
        ),
        add_to_incident(
            "emergency",
            models.TextField(
                choices=[
                    ("errors", "Errors"),
                    ("outage", "Outage"),
                    ("not_drained", "Not Drained"),
                    ("terminal_letters", "Terminal Letters"),
                    ("blocked", "Blocked"),
                ],
                default="",
            ),
        ),
        add_to_incident(
            "page",
            models.ForeignKey(
                db_index=False,
                null=True,
                on_delete=django.db.models.deletion.SET_NULL,
                related_name="incidents",
                to="deadletters.alert",
            ),
        ),
        add_to_incident("notified_at", models.DateTimeField(null=True)),
        add_to_incident("has_successes", models.BooleanField(db_default=False, default=False)),
        add_to_incident("outcomes", models.JSONField(default=dict)),
        migrations.AddIndex(
            model_name="incident",
            index=models.Index(fields=["rule", "fingerprint"], name="deadletters_incidents_error"),
        ),
        migrations.AddIndex(
            model_name="incident", index=models.Index(fields=["page"], name="deadletters_incidents_page")
        ),
        # A table with deferred checks cannot be altered. Unapplying the migration forgets the incidents.
        RunPostgreSQL("SET CONSTRAINTS ALL IMMEDIATE", "TRUNCATE deadletters_incidents, deadletters_incident_messages"),
        *(RunPostgreSQL(statement, migrations.RunSQL.noop) for statement in STATEMENTS),
        migrations.RunPython(convert_stalls, migrations.RunPython.noop),
        migrations.RemoveField(model_name="incident", name="group_id"),
        migrations.RemoveField(model_name="incident", name="is_announced"),
        migrations.RemoveField(model_name="incident", name="has_ended"),
        migrations.RemoveField(model_name="incident", name="named_tasks"),
        migrations.RemoveField(model_name="incident", name="overdue_tasks"),
        migrations.RemoveField(model_name="incident", name="called_groups"),
        migrations.RemoveField(model_name="incident", name="paged_queue"),
        migrations.DeleteModel(name="Stall"),
    ]
