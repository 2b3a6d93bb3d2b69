"""Create the tables of the dashboard."""

import datetime

import django.contrib.postgres.fields
import django.contrib.postgres.functions
import django.contrib.postgres.indexes
import django.db.models.deletion
import django.db.models.fields.json
import django.db.models.functions.comparison
import django.db.models.functions.datetime
import django.db.models.functions.text
import django.db.models.lookups
from django.db import migrations, models

import deadletters.models.subjects
import queues.models.fields
from queues.sql import RunPostgreSQL

STORAGE = """
-- The delta tables turn over constantly, so vacuum them after a fixed number of rows.
ALTER TABLE deadletters_group_deltas SET (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 20000);
ALTER TABLE deadletters_subject_deltas SET (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 20000);
-- Every count scans the delta tables, so they must shrink after a burst. By default VACUUM may skip a few dead rows,
-- and dead rows in the last page prevent truncation.
ALTER TABLE deadletters_group_deltas SET (vacuum_index_cleanup = on);
ALTER TABLE deadletters_subject_deltas SET (vacuum_index_cleanup = on);
ALTER TABLE deadletters_group_counts SET (fillfactor = 50);
ALTER TABLE deadletters_group_hours SET (fillfactor = 50);
ALTER TABLE deadletters_source_counts SET (fillfactor = 50);
ALTER TABLE deadletters_hourly_totals SET (fillfactor = 50);
"""

STATISTICS = """
-- The planner ignores the statistics of partial expression indexes, and would assume that all values are equally rare.
CREATE STATISTICS wh_dead_letters_type_prefix ON (left(message_type, 200)) FROM wh_dead_letters;
CREATE STATISTICS wh_dead_letters_owner_prefix ON (left(owner, 200)) FROM wh_dead_letters;
"""

TRIGRAM_INDEX = """
-- Search still works without pg_trgm, but reads every entry.
DO $$
BEGIN
    CREATE EXTENSION IF NOT EXISTS pg_trgm;
    CREATE INDEX IF NOT EXISTS deadletters_search_trigrams ON deadletters_search_entries
     USING gin (text gin_trgm_ops) WHERE text IS NOT NULL;
    CREATE INDEX IF NOT EXISTS deadletters_notes_trigrams ON deadletters_notes USING gin (search_text gin_trgm_ops);
EXCEPTION WHEN insufficient_privilege OR feature_not_supported OR undefined_file OR undefined_object THEN
    RAISE WARNING 'pg_trgm is not available, so dead letter search will not use an index: %', SQLERRM;
END $$;
"""

WAIT_FACTS = (
    "source_table",
    "message_type",
    "cause",
    "failure_reason",
    "source_reason",
    "error_class",
    "error_code",
    "recovery_status",
    "operator_disposition",
    "hold_reason",
    "recovery_attempts",
    "next_recovery_at IS NULL",
    "destination IS NULL",
    "origin -> 'route'",
    "origin -> 'linked_tasks'",
    "jsonb_path_query_array(warnings, '$[*].code')",
)
JOINED_FACTS = " || ' ' || ".join(f"coalesce(({fact})::text, '')" for fact in WAIT_FACTS)
WAIT_KEY_SQL = f"(left(message_type, 200) || ' ' || md5({JOINED_FACTS})) COLLATE \"C\""


class Migration(migrations.Migration):
    initial = True

    dependencies = [("queues", "0001_initial")]

    operations = [
        migrations.CreateModel(
            name="AuditText",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("before", models.JSONField(null=True)),
                ("after", models.JSONField(null=True)),
                ("reason", models.TextField(db_default="")),
                ("erased_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "deadletters_audit_texts",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="ConnectorState",
            fields=[
                ("name", models.CharField(max_length=50, primary_key=True, serialize=False)),
                ("cursor", models.JSONField(null=True)),
                ("started_at", models.DateTimeField(null=True)),
                ("caught_up_at", models.DateTimeField(null=True)),
                ("last_import_at", models.DateTimeField(null=True)),
                ("last_message_at", models.DateTimeField(null=True)),
                ("imported_count", models.BigIntegerField(db_default=0)),
                ("last_error", models.TextField(db_default="")),
                ("last_error_at", models.DateTimeField(null=True)),
                ("has_backlog", models.BooleanField(db_default=False)),
                ("lease_expires_at", models.DateTimeField(null=True)),
                ("lease_id", models.UUIDField(null=True)),
                ("warnings", models.JSONField(db_default=models.Value({}, models.JSONField()))),
                ("rules_digest", models.TextField(db_default="")),
            ],
            options={
                "db_table": "deadletters_connector_states",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="FingerprintSource",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "source_table",
                        "fingerprint",
                        "version",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("source_table", models.TextField()),
                ("fingerprint", models.CharField(max_length=16)),
                ("version", models.SmallIntegerField()),
                ("first_seen_at", models.DateTimeField()),
                ("last_seen_at", models.DateTimeField()),
                ("created_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("regressed_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "deadletters_fingerprint_sources",
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="GroupCount",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "fingerprint",
                        "version",
                        "source_table",
                        "recovery_status",
                        "operator_disposition",
                        "is_scheduled",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("fingerprint", models.CharField(max_length=16)),
                ("version", models.SmallIntegerField()),
                (
                    "source_table",
                    models.TextField(
                        choices=[
                            ("wh_inbox", "Inbox"),
                            ("wh_outbox", "Outbox"),
                            ("wh_perspective_events", "Perspectives"),
                            ("broker", "Broker"),
                        ]
                    ),
                ),
                (
                    "recovery_status",
                    models.SmallIntegerField(
                        choices=[
                            (0, "Open"),
                            (1, "Recovering"),
                            (2, "Held"),
                            (3, "Recovered"),
                            (4, "Given up"),
                            (5, "Unconfirmed"),
                        ]
                    ),
                ),
                (
                    "operator_disposition",
                    models.SmallIntegerField(choices=[(0, "None"), (1, "Recover"), (2, "Hold"), (3, "Give up")]),
                ),
                ("n", models.BigIntegerField(db_default=0)),
                ("is_scheduled", models.BooleanField(db_default=False)),
            ],
            options={
                "db_table": "deadletters_group_counts",
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="GroupDelta",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("fingerprint", models.CharField(max_length=16)),
                ("version", models.SmallIntegerField()),
                (
                    "source_table",
                    models.TextField(
                        choices=[
                            ("wh_inbox", "Inbox"),
                            ("wh_outbox", "Outbox"),
                            ("wh_perspective_events", "Perspectives"),
                            ("broker", "Broker"),
                        ]
                    ),
                ),
                (
                    "recovery_status",
                    models.SmallIntegerField(
                        choices=[
                            (0, "Open"),
                            (1, "Recovering"),
                            (2, "Held"),
                            (3, "Recovered"),
                            (4, "Given up"),
                            (5, "Unconfirmed"),
                        ]
                    ),
                ),
                (
                    "operator_disposition",
                    models.SmallIntegerField(choices=[(0, "None"), (1, "Recover"), (2, "Hold"), (3, "Give up")]),
                ),
                ("n", models.IntegerField()),
                ("occurrence_count", models.IntegerField(db_default=0)),
                ("minute", models.DateTimeField(null=True)),
                ("generation", models.TextField(db_default="")),
                ("seen_at", models.DateTimeField(null=True)),
                ("is_scheduled", models.BooleanField(db_default=False)),
            ],
            options={
                "db_table": "deadletters_group_deltas",
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="GroupMinute",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "fingerprint",
                        "version",
                        "minute",
                        "generation",
                        "source_table",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("fingerprint", models.CharField(max_length=16)),
                ("version", models.SmallIntegerField()),
                ("minute", models.DateTimeField()),
                ("generation", models.TextField()),
                ("source_table", models.TextField()),
                ("occurrence_count", models.IntegerField()),
            ],
            options={
                "db_table": "deadletters_group_minutes",
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="HourlyTotal",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "hour",
                        "generation",
                        "source_table",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("hour", models.DateTimeField()),
                ("generation", models.TextField()),
                ("occurrence_count", models.IntegerField(db_default=0)),
                ("source_table", models.TextField(db_default="")),
            ],
            options={
                "db_table": "deadletters_hourly_totals",
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="IndexVersion",
            fields=[
                ("rules_version", models.TextField(primary_key=True, serialize=False)),
                ("first_used_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("last_used_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
            ],
            options={
                "db_table": "deadletters_index_versions",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="MinuteTotal",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "minute",
                        "generation",
                        "source_table",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("minute", models.DateTimeField()),
                ("generation", models.TextField()),
                ("occurrence_count", models.IntegerField(db_default=0)),
                ("source_table", models.TextField(db_default="")),
            ],
            options={
                "db_table": "deadletters_minute_totals",
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="Reception",
            fields=[
                ("source", models.CharField(max_length=50, primary_key=True, serialize=False)),
                ("heard_until", models.DateTimeField(null=True)),
                ("checked_at", models.DateTimeField(null=True)),
                ("reachable_since", models.DateTimeField(null=True)),
                ("failing_since", models.DateTimeField(null=True)),
                ("failed_at", models.DateTimeField(null=True)),
                ("heartbeat_delay", models.DurationField(db_default=datetime.timedelta(0))),
                ("urls", models.JSONField(db_default=models.Value({}, models.JSONField()))),
                (
                    "answered_urls",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(),
                        db_default=models.Value(
                            [], django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), size=None)
                        ),
                        size=None,
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_receptions",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="RemoteSource",
            fields=[
                ("name", models.CharField(max_length=50, primary_key=True, serialize=False)),
                ("created_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
            ],
            options={
                "db_table": "deadletters_remote_sources",
                "default_permissions": ("add", "change", "delete"),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="SourceCount",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "source_table",
                        "recovery_status",
                        "operator_disposition",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                (
                    "source_table",
                    models.TextField(
                        choices=[
                            ("wh_inbox", "Inbox"),
                            ("wh_outbox", "Outbox"),
                            ("wh_perspective_events", "Perspectives"),
                            ("broker", "Broker"),
                        ]
                    ),
                ),
                (
                    "recovery_status",
                    models.SmallIntegerField(
                        choices=[
                            (0, "Open"),
                            (1, "Recovering"),
                            (2, "Held"),
                            (3, "Recovered"),
                            (4, "Given up"),
                            (5, "Unconfirmed"),
                        ]
                    ),
                ),
                (
                    "operator_disposition",
                    models.SmallIntegerField(choices=[(0, "None"), (1, "Recover"), (2, "Hold"), (3, "Give up")]),
                ),
                ("n", models.BigIntegerField(db_default=0)),
            ],
            options={
                "db_table": "deadletters_source_counts",
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="SourceLimit",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("auth_group_id", models.BigIntegerField(unique=True, verbose_name="auth group")),
                (
                    "sources",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(), blank=True, default=list, size=None
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_source_limits",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="SubjectDelta",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("subject_key", models.UUIDField()),
                ("subject_type", models.TextField()),
                ("subject_id", models.TextField()),
                (
                    "recovery_status",
                    models.SmallIntegerField(
                        choices=[
                            (0, "Open"),
                            (1, "Recovering"),
                            (2, "Held"),
                            (3, "Recovered"),
                            (4, "Given up"),
                            (5, "Unconfirmed"),
                        ]
                    ),
                ),
                ("n", models.IntegerField()),
                ("seen_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "deadletters_subject_deltas",
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="SubjectSettings",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("digest", models.TextField(default="")),
                (
                    "subject_types",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), default=list, size=None),
                ),
            ],
            options={
                "db_table": "deadletters_subject_settings",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="DeadLetter",
            fields=[
                ("dead_letter_id", models.UUIDField(primary_key=True, serialize=False)),
                (
                    "source_table",
                    models.TextField(
                        choices=[
                            ("wh_inbox", "Inbox"),
                            ("wh_outbox", "Outbox"),
                            ("wh_perspective_events", "Perspectives"),
                            ("broker", "Broker"),
                        ]
                    ),
                ),
                ("source_id", models.UUIDField()),
                ("stream_id", models.UUIDField(null=True)),
                ("message_type", models.TextField()),
                ("destination", models.TextField(null=True)),
                ("perspective_name", models.TextField(null=True)),
                ("envelope", queues.models.fields.JSONTextField()),
                ("metadata", queues.models.fields.JSONTextField(db_default=models.Value({}, models.JSONField()))),
                ("failure_reason", models.IntegerField()),
                ("error_text", models.TextField(null=True)),
                ("attempts_when_dlq", models.IntegerField()),
                ("dead_lettered_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("dead_lettered_by", models.UUIDField(null=True)),
                (
                    "recovery_status",
                    models.IntegerField(
                        choices=[
                            (0, "Open"),
                            (1, "Recovering"),
                            (2, "Held"),
                            (3, "Recovered"),
                            (4, "Given up"),
                            (5, "Unconfirmed"),
                        ],
                        db_default=0,
                    ),
                ),
                ("recovery_attempts", models.IntegerField(db_default=0)),
                ("last_recovery_at", models.DateTimeField(null=True)),
                ("next_recovery_at", models.DateTimeField(null=True)),
                ("recovered_at", models.DateTimeField(null=True)),
                ("generation", models.TextField()),
                (
                    "retried_on_generations",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(),
                        db_default=models.Value(
                            [], django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), size=None)
                        ),
                        size=None,
                    ),
                ),
                (
                    "operator_disposition",
                    models.IntegerField(
                        choices=[(0, "None"), (1, "Recover"), (2, "Hold"), (3, "Give up")], db_default=0
                    ),
                ),
                ("operator_notes", models.TextField(null=True)),
                ("operator_actor", models.TextField(null=True)),
                ("error_fingerprint", models.CharField(max_length=16, null=True)),
                ("error_fingerprint_version", models.SmallIntegerField(null=True)),
                ("failure_detail", models.JSONField(null=True)),
                ("cause", models.TextField(null=True)),
                ("error_line", models.TextField(null=True)),
                ("delays_when_dlq", models.IntegerField(null=True)),
                ("cycle", models.IntegerField(db_default=1)),
                ("occurrence_count", models.IntegerField(db_default=1)),
                ("first_dead_lettered_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("owner", models.TextField(null=True)),
                ("fingerprint_checked_at", models.DateTimeField(null=True)),
                ("envelope_raw", models.BinaryField(null=True)),
                ("envelope_bytes", models.IntegerField(null=True)),
                ("source_row", queues.models.fields.JSONTextField(null=True)),
                ("row_version", models.IntegerField(db_default=1)),
                ("current_item_id", models.UUIDField(null=True)),
                ("original_id", models.UUIDField(null=True)),
                ("edited_version", models.IntegerField(null=True)),
                ("recoveries_total", models.IntegerField(db_default=0)),
                ("held_by_group", models.UUIDField(null=True)),
                ("decided_at", models.DateTimeField(null=True)),
                ("given_up_at", models.DateTimeField(editable=False, null=True)),
                ("origin", models.JSONField(editable=False, null=True)),
                ("redelivered_at", models.DateTimeField(editable=False, null=True)),
                ("source_reason", models.TextField(editable=False, null=True)),
                ("duplicate_of", models.UUIDField(editable=False, null=True)),
                ("dequeued_at", models.DateTimeField(editable=False, null=True)),
                ("hold_reason", models.TextField(editable=False, null=True)),
                ("last_event", models.TextField(editable=False, null=True)),
                ("last_failed_at", models.DateTimeField(editable=False, null=True)),
                ("reopened_at", models.DateTimeField(editable=False, null=True)),
                ("warnings", models.JSONField(editable=False, null=True)),
                ("error_class", models.TextField(editable=False, null=True)),
                ("error_code", models.TextField(editable=False, null=True)),
                ("due_since", models.DateTimeField(editable=False, null=True)),
            ],
            options={
                "verbose_name": "dead letter",
                "db_table": "wh_dead_letters",
                "permissions": [
                    ("triage", "Can write notes and triage dead letters"),
                    ("recover", "Can recover dead letters"),
                    ("edit_payload", "Can edit a payload before recovery"),
                    ("reveal", "Can reveal masked values"),
                    ("purge", "Can purge dead letters"),
                    ("report", "Can report dead letters and confirm recoveries through the API"),
                ],
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(
                        django.db.models.functions.text.Left("perspective_name", 200),
                        models.F("recovery_status"),
                        condition=models.Q(("perspective_name__isnull", False)),
                        name="wh_dead_letters_perspective",
                    ),
                    models.Index(
                        condition=models.Q(("dead_lettered_at__isnull", False)),
                        fields=["-dead_lettered_at", "-dead_letter_id"],
                        name="wh_dead_letters_newest",
                    ),
                    models.Index(
                        condition=models.Q(("recovery_status__isnull", False)),
                        fields=["recovery_status", "-dead_lettered_at", "-dead_letter_id"],
                        name="wh_dead_letters_by_status",
                    ),
                    models.Index(
                        condition=models.Q(("failure_reason__isnull", False)),
                        fields=["failure_reason", "-dead_lettered_at", "-dead_letter_id"],
                        name="wh_dead_letters_by_reason",
                    ),
                    models.Index(
                        condition=models.Q(("dead_lettered_at__isnull", False)),
                        fields=[
                            "source_table",
                            "-dead_lettered_at",
                            "-dead_letter_id",
                            "recovery_status",
                            "error_fingerprint",
                        ],
                        name="wh_dead_letters_by_source",
                    ),
                    models.Index(
                        condition=models.Q(("recovery_status", 0)),
                        fields=["failure_reason", "-dead_lettered_at", "-dead_letter_id"],
                        name="wh_dead_letters_open_by_reason",
                    ),
                    models.Index(
                        condition=models.Q(("occurrence_count__gt", 1), ("recovery_status", 0)),
                        fields=["source_table", "-dead_lettered_at", "-dead_letter_id"],
                        name="wh_dead_letters_failed_again",
                    ),
                    models.Index(
                        django.db.models.functions.text.Left("message_type", 200),
                        models.OrderBy(models.F("dead_lettered_at"), descending=True),
                        models.OrderBy(models.F("dead_letter_id"), descending=True),
                        condition=models.Q(("message_type__isnull", False)),
                        name="wh_dead_letters_by_type",
                    ),
                    models.Index(
                        django.db.models.functions.text.Left("owner", 200),
                        models.OrderBy(models.F("dead_lettered_at"), descending=True),
                        models.OrderBy(models.F("dead_letter_id"), descending=True),
                        condition=models.Q(("owner__isnull", False)),
                        name="wh_dead_letters_by_owner",
                    ),
                    models.Index(
                        condition=models.Q(("occurrence_count__gt", 1)),
                        fields=["-dead_lettered_at", "-dead_letter_id"],
                        name="wh_dead_letters_again_newest",
                    ),
                    models.Index(
                        condition=models.Q(("stream_id__isnull", False)),
                        fields=["stream_id", "-dead_lettered_at"],
                        name="wh_dead_letters_by_stream",
                    ),
                    models.Index(
                        condition=models.Q(("error_fingerprint__isnull", False)),
                        fields=[
                            "error_fingerprint",
                            "error_fingerprint_version",
                            "-dead_lettered_at",
                            "-dead_letter_id",
                        ],
                        include=("recovery_status",),
                        name="wh_dead_letters_by_group",
                    ),
                    models.Index(
                        models.F("error_fingerprint"),
                        models.F("error_fingerprint_version"),
                        django.db.models.functions.comparison.Collate(
                            django.db.models.functions.text.Left("message_type", 200), "C"
                        ),
                        models.F("source_table"),
                        models.F("dead_lettered_at"),
                        condition=models.Q(("message_type__isnull", False)),
                        name="wh_dead_letters_group_types",
                    ),
                    models.Index(
                        condition=models.Q(("occurrence_count__gt", 1), ("recovery_status", 0)),
                        fields=[
                            "error_fingerprint",
                            "error_fingerprint_version",
                            "-dead_lettered_at",
                            "-dead_letter_id",
                        ],
                        name="wh_dead_letters_again_in_group",
                    ),
                    models.Index(
                        django.db.models.functions.text.Left("message_type", 200),
                        condition=models.Q(("cause", "no_handler"), ("recovery_status", 0)),
                        name="wh_dead_letters_no_handler",
                    ),
                    models.Index(
                        condition=models.Q(("next_recovery_at__isnull", False), ("recovery_status", 0)),
                        fields=["next_recovery_at", "dead_letter_id"],
                        name="wh_dead_letters_due",
                    ),
                    models.Index(
                        condition=models.Q(
                            ("next_recovery_at__isnull", False), ("recovery_attempts__gt", 0), ("recovery_status", 0)
                        ),
                        fields=["error_fingerprint", "error_fingerprint_version"],
                        name="wh_dead_letters_backoff",
                    ),
                    models.Index(
                        django.db.models.fields.json.KeyTextTransform("digest", "origin"),
                        models.F("source_table"),
                        models.F("first_dead_lettered_at"),
                        condition=models.Q(("origin__isnull", False), ("recovery_attempts__gt", 0)),
                        name="wh_dead_letters_sent_digests",
                    ),
                    models.Index(
                        django.db.models.fields.json.KeyTextTransform("likeness", "origin"),
                        models.F("last_recovery_at"),
                        condition=models.Q(("last_recovery_at__isnull", False), ("origin__has_key", "likeness")),
                        name="wh_dead_letters_sent_likeness",
                    ),
                    models.Index(
                        models.F("stream_id"),
                        models.Func(
                            output_field=models.JSONField(), template="coalesce(source_row -> 'position', '0')"
                        ),
                        models.F("first_dead_lettered_at"),
                        models.F("dead_letter_id"),
                        condition=models.Q(
                            ("recovery_status__in", [0, 2]),
                            ("stream_id__isnull", False),
                            models.Q(("cause", "operator"), _negated=True),
                        ),
                        name="wh_dead_letters_stream_order",
                    ),
                    models.Index(
                        condition=models.Q(("given_up_at__isnull", False), ("recovery_status", 4)),
                        fields=["-given_up_at"],
                        include=("source_table", "dead_lettered_at"),
                        name="wh_dead_letters_given_up",
                    ),
                    models.Index(
                        condition=models.Q(("original_id__isnull", False)),
                        fields=["original_id"],
                        name="wh_dead_letters_by_original_id",
                    ),
                    models.Index(
                        condition=models.Q(("hold_reason__isnull", False)),
                        fields=["error_fingerprint", "error_fingerprint_version", "hold_reason"],
                        name="wh_dead_letters_system_holds",
                    ),
                    models.Index(
                        models.F("error_fingerprint"),
                        models.F("error_fingerprint_version"),
                        models.Func(
                            output_field=models.TextField(),
                            template=WAIT_KEY_SQL,
                        ),
                        models.F("dead_lettered_at"),
                        condition=models.Q(("message_type__gte", ""), ("recovery_status__in", [0, 1, 2])),
                        name="wh_dead_letters_waits",
                    ),
                    models.Index(
                        condition=models.Q(("held_by_group__isnull", False)),
                        fields=["held_by_group", "dead_letter_id"],
                        name="wh_dead_letters_held_by_group",
                    ),
                    models.Index(
                        condition=models.Q(
                            models.Q(("error_fingerprint_version", 1), ("fingerprint_checked_at", None)),
                            models.Q(
                                models.Q(("error_text", None), ("error_text__regex", "^\\s*$"), _connector="OR"),
                                ("error_fingerprint_version", 2),
                            ),
                            _connector="OR",
                        ),
                        fields=["error_fingerprint_version", "error_fingerprint"],
                        name="wh_dead_letters_refingerprint",
                    ),
                    models.Index(
                        condition=models.Q(("error_class", None), ("recovery_status__in", [0, 2])),
                        fields=["-dead_lettered_at"],
                        name="wh_dead_letters_unparsed",
                    ),
                ],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("source_id", "source_table"), name="wh_dead_letters_one_per_message"
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("recovery_status", 3), _negated=True),
                            ("recovered_at__isnull", False),
                            _connector="OR",
                        ),
                        name="wh_dead_letters_recovered_has_time",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(("recovery_status__range", (0, 5))), name="wh_dead_letters_status_valid"
                    ),
                    models.CheckConstraint(
                        condition=models.Q(("operator_disposition__range", (0, 3))),
                        name="wh_dead_letters_disposition_valid",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(("occurrence_count__gte", 1)),
                        name="wh_dead_letters_occurrence_count_positive",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            ("dead_lettered_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("decided_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("first_dead_lettered_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("last_recovery_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("next_recovery_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("recovered_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                        ),
                        name="wh_dead_letters_timestamps_in_range",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="Erasure",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("digest", models.CharField(max_length=64)),
                ("key_id", models.CharField(max_length=16)),
                ("actor_id", models.TextField()),
                ("can_reveal", models.BooleanField()),
                ("started_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("advanced_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("finished_at", models.DateTimeField(null=True)),
                ("step", models.TextField(default="")),
                ("position", models.TextField(null=True)),
                ("batch_size", models.IntegerField(null=True)),
                ("erased", models.JSONField(default=dict)),
                ("mentions", models.JSONField(default=dict)),
            ],
            options={
                "db_table": "deadletters_erasures",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [models.Index(fields=["digest"], name="deadletters_erasures_digest")],
            },
        ),
        migrations.CreateModel(
            name="FailureGroup",
            fields=[
                ("group_id", models.UUIDField(primary_key=True, serialize=False)),
                ("title", models.TextField(db_default="")),
                ("pattern", models.TextField(db_default="")),
                ("location", models.TextField(db_default="")),
                ("message_type", models.TextField(db_default="")),
                ("sample_letter_id", models.UUIDField(null=True)),
                ("sample_line", models.TextField(null=True)),
                ("sample_message", models.TextField(db_default="")),
                ("first_seen_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("last_seen_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("letters", models.BigIntegerField(db_default=0, editable=False)),
                ("open_letters", models.BigIntegerField(db_default=0, editable=False)),
                (
                    "state",
                    models.TextField(
                        choices=[
                            ("new", "New"),
                            ("ongoing", "None"),
                            ("regressed", "Regression"),
                            ("held", "Held"),
                            ("fixed", "Resolved in a build"),
                            ("resolved", "Resolved"),
                        ],
                        db_default="new",
                    ),
                ),
                ("state_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("owner", models.TextField(blank=True, null=True)),
                ("muted_until", models.DateTimeField(blank=True, null=True)),
                ("ticket", models.TextField(blank=True, null=True)),
                ("runbook", models.TextField(blank=True, null=True)),
                ("fixed_in_generation", models.TextField(blank=True, null=True)),
                (
                    "operator_disposition",
                    models.IntegerField(
                        choices=[(0, "None"), (1, "Recover"), (2, "Hold"), (3, "Give up")], db_default=0
                    ),
                ),
                ("held_at", models.DateTimeField(editable=False, null=True)),
                ("row_version", models.IntegerField(db_default=1)),
                ("search_text", models.TextField(editable=False, null=True)),
                (
                    "held_sources",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(), editable=False, null=True, size=None
                    ),
                ),
                (
                    "muted_sources",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(), editable=False, null=True, size=None
                    ),
                ),
                ("rules_version", models.TextField(db_default="", editable=False)),
                (
                    "held_with",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.UUIDField(), db_default=[], default=list, editable=False, size=None
                    ),
                ),
                ("regressed_after", models.DateTimeField(editable=False, null=True)),
                ("upgraded_at", models.DateTimeField(editable=False, null=True)),
                ("is_finished", models.BooleanField(db_default=False, editable=False)),
            ],
            options={
                "verbose_name": "failure group",
                "db_table": "deadletters_failure_groups",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["-last_seen_at", "-group_id"], name="deadletters_groups_last_seen"),
                    models.Index(fields=["-open_letters", "-group_id"], name="deadletters_groups_most_open"),
                    models.Index(
                        django.db.models.functions.text.Left("owner", 200),
                        condition=models.Q(("owner__isnull", False)),
                        name="deadletters_groups_owner",
                    ),
                    models.Index(
                        condition=models.Q(("operator_disposition", 2)),
                        fields=["-last_seen_at"],
                        name="deadletters_groups_held",
                    ),
                    models.Index(fields=["sample_letter_id"], name="deadletters_groups_sample"),
                    models.Index(
                        condition=models.Q(("title", "")), fields=["group_id"], name="deadletters_groups_untitled"
                    ),
                    models.Index(
                        condition=models.Q(("search_text", None)),
                        fields=["group_id"],
                        name="deadletters_groups_unindexed",
                    ),
                    models.Index(fields=["rules_version"], name="deadletters_groups_version"),
                    models.Index(
                        condition=models.Q(("upgraded_at__isnull", False)),
                        fields=["upgraded_at"],
                        name="deadletters_groups_upgraded",
                    ),
                ],
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("state", "fixed"), _negated=True),
                            ("fixed_in_generation__isnull", False),
                            _connector="OR",
                        ),
                        name="deadletters_failure_groups_fixed_has_build",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("held_at__isnull", False), ("operator_disposition", 2)),
                            models.Q(("held_at", None), ("operator_disposition", 0)),
                            _connector="OR",
                        ),
                        name="deadletters_failure_groups_held_has_time",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="Generation",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("service", models.CharField(max_length=200)),
                ("build", models.CharField(max_length=200)),
                (
                    "types",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(),
                        db_default=models.Value(
                            [], django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), size=None)
                        ),
                        size=None,
                    ),
                ),
                (
                    "perspectives",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(),
                        db_default=models.Value(
                            [], django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), size=None)
                        ),
                        size=None,
                    ),
                ),
                ("first_seen_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("last_seen_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("source", models.TextField(db_default="")),
                ("deployed_at", models.DateTimeField(null=True)),
                ("next_scan_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "deadletters_generations",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["-first_seen_at"], name="deadletters_generations_newest"),
                    models.Index(fields=["source", "-last_seen_at"], name="deadletters_generations_source"),
                ],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("service", "build", "source"), name="deadletters_generations_unique"
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="GroupHour",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "fingerprint",
                        "version",
                        "hour",
                        "generation",
                        "source_table",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("fingerprint", models.CharField(max_length=16)),
                ("version", models.SmallIntegerField()),
                ("hour", models.DateTimeField()),
                ("generation", models.TextField()),
                ("occurrence_count", models.IntegerField(db_default=0)),
                ("source_table", models.TextField(db_default="")),
            ],
            options={
                "db_table": "deadletters_group_hours",
                "required_db_vendor": "postgresql",
                "indexes": [models.Index(fields=["hour"], name="deadletters_group_hours_hour")],
            },
        ),
        migrations.CreateModel(
            name="LegalHold",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("dead_letter_id", models.UUIDField(blank=True, null=True)),
                ("group_id", models.UUIDField(blank=True, null=True)),
                ("subject_type", models.TextField(blank=True, null=True)),
                ("subject_id", models.TextField(blank=True, null=True)),
                ("reason", models.TextField()),
                ("placed_by", models.TextField()),
                ("placed_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("lifted_by", models.TextField(blank=True, null=True)),
                ("lifted_at", models.DateTimeField(blank=True, null=True)),
            ],
            options={
                "verbose_name": "legal hold",
                "db_table": "deadletters_legal_holds",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(
                        condition=models.Q(("lifted_at", None)),
                        fields=["placed_at"],
                        name="deadletters_legal_holds_active",
                    )
                ],
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(
                                ("dead_letter_id__isnull", False),
                                ("group_id", None),
                                ("subject_id", None),
                                ("subject_type", None),
                            ),
                            models.Q(
                                ("dead_letter_id", None),
                                ("group_id__isnull", False),
                                ("subject_id", None),
                                ("subject_type", None),
                            ),
                            models.Q(
                                ("dead_letter_id", None),
                                ("group_id", None),
                                ("subject_id__isnull", False),
                                ("subject_type__isnull", False),
                            ),
                            _connector="OR",
                        ),
                        name="deadletters_legal_holds_one_target",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("lifted_at", None), ("lifted_by", None)),
                            models.Q(("lifted_at__isnull", False), ("lifted_by__isnull", False)),
                            _connector="OR",
                        ),
                        name="deadletters_legal_holds_lifted_has_actor",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="LetterSearchEntry",
            fields=[
                ("dead_letter_id", models.UUIDField(primary_key=True, serialize=False)),
                ("text", models.TextField(null=True)),
                ("rules_version", models.TextField(db_default="")),
                ("reset_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("error_line", models.TextField(null=True)),
                ("payload", models.TextField(null=True)),
                ("hidden_reason", models.TextField(db_default="")),
                (
                    "attributes",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), null=True, size=None),
                ),
                ("is_incomplete", models.BooleanField(db_default=False)),
                ("subjects_version", models.TextField(db_collation="C", db_default="")),
                ("has_secrets", models.BooleanField(db_default=True)),
                ("errors", models.JSONField(null=True)),
                ("has_unnamed_arguments", models.BooleanField(null=True)),
            ],
            options={
                "verbose_name_plural": "letter search entries",
                "db_table": "deadletters_search_entries",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["rules_version"], name="deadletters_search_version"),
                    models.Index(fields=["subjects_version"], name="deadletters_search_subjects"),
                    models.Index(
                        condition=models.Q(("is_incomplete", True)),
                        fields=["dead_letter_id"],
                        name="deadletters_search_incomplete",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="MessageSuccess",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source_id", models.UUIDField()),
                ("connector", models.CharField(max_length=50)),
                ("imported_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("succeeded_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "deadletters_message_successes",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [models.Index(fields=["imported_at"], name="deadletters_successes_oldest")],
                "constraints": [
                    models.UniqueConstraint(fields=("source_id", "connector"), name="deadletters_successes_message")
                ],
            },
        ),
        migrations.CreateModel(
            name="PolicyUpdateJob",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("cause", models.TextField(null=True)),
                ("failure_reason", models.IntegerField(null=True)),
                ("group_id", models.UUIDField(null=True)),
                ("requested_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("cursor_at", models.DateTimeField(null=True)),
                ("cursor_id", models.UUIDField(null=True)),
                ("message_type", models.TextField(db_default="", default="")),
                ("source", models.TextField(db_default="", default="")),
            ],
            options={
                "verbose_name": "policy update job",
                "db_table": "deadletters_policy_update_jobs",
                "required_db_vendor": "postgresql",
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("cause__isnull", False), ("group_id", None)),
                            models.Q(("cause", None), ("failure_reason", None), ("group_id__isnull", False)),
                            _connector="OR",
                        ),
                        name="deadletters_policy_update_jobs_one_target",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("cursor_at", None), ("cursor_id", None)),
                            models.Q(("cursor_at__isnull", False), ("cursor_id__isnull", False)),
                            _connector="OR",
                        ),
                        name="deadletters_policy_update_jobs_cursor_complete",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="RecoveryPolicy",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("name", models.CharField(max_length=100)),
                (
                    "cause",
                    models.CharField(
                        blank=True,
                        choices=[
                            ("attempts_exhausted", "attempts exhausted"),
                            ("terminal", "terminal"),
                            ("delay_cap", "delay cap"),
                            ("worker_lost", "worker lost"),
                            ("no_handler", "no handler"),
                            ("unreadable", "unreadable"),
                            ("imported", "imported"),
                            ("operator", "operator"),
                            ("expired", "expired"),
                        ],
                        max_length=20,
                    ),
                ),
                (
                    "failure_reason",
                    models.IntegerField(
                        blank=True,
                        choices=[
                            (0, "none"),
                            (1, "transport not ready"),
                            (2, "transport exception"),
                            (3, "serialization error"),
                            (4, "validation error"),
                            (5, "max attempts exceeded"),
                            (6, "lease expired"),
                            (7, "event storage failure"),
                            (8, "throttled"),
                            (10, "security context establishment failure"),
                            (11, "empty stream id"),
                            (12, "message body too large"),
                            (13, "body claim provider unknown"),
                            (14, "body claim integrity failure"),
                            (15, "composite inner event limit exceeded"),
                            (16, "composite expansion failure"),
                            (17, "broker dead letter"),
                            (18, "poison redelivery loop"),
                            (99, "unknown"),
                        ],
                        null=True,
                    ),
                ),
                ("max_recoveries", models.PositiveIntegerField(db_default=10, default=10)),
                ("first_delay_seconds", models.PositiveIntegerField(db_default=60, default=60)),
                ("message_type", models.CharField(blank=True, db_default="", default="", max_length=500)),
                ("source", models.CharField(blank=True, db_default="", default="", max_length=200)),
                ("error_class", models.CharField(blank=True, db_default="", default="", max_length=200)),
                ("error_code", models.CharField(blank=True, db_default="", default="", max_length=200)),
                ("position", models.IntegerField(db_default=0, default=0)),
                ("is_default", models.BooleanField(db_default=False, default=False)),
                (
                    "mode",
                    models.TextField(
                        choices=[
                            ("manual", "Manual"),
                            ("recover", "Recover failures"),
                            ("repeat", "Also recover tasks that may have done their work"),
                        ],
                        db_default="recover",
                        default="recover",
                    ),
                ),
                (
                    "retries_after_deploy",
                    models.BooleanField(db_default=False, default=False, verbose_name="retry after a deploy"),
                ),
            ],
            options={
                "verbose_name": "recovery policy",
                "verbose_name_plural": "recovery policies",
                "db_table": "deadletters_recovery_policies",
                "ordering": ["is_default", "position", "id"],
                "required_db_vendor": "postgresql",
                "constraints": [
                    models.UniqueConstraint(
                        fields=("cause", "failure_reason", "source", "message_type", "error_class", "error_code"),
                        name="deadletters_recovery_policies_unique",
                        nulls_distinct=False,
                    ),
                    models.CheckConstraint(
                        condition=models.Q(("mode__in", ["manual", "recover", "repeat"])),
                        name="deadletters_recovery_policies_mode_valid",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("mode", "repeat"), _negated=True),
                            models.Q(
                                models.Q(("source", ""), _negated=True),
                                models.Q(("message_type", ""), _negated=True),
                                models.Q(("message_type__contains", "*"), _negated=True),
                            ),
                            _connector="OR",
                        ),
                        name="deadletters_recovery_policies_repeats_one_task",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="RecoveryRun",
            fields=[
                ("run_id", models.UUIDField(primary_key=True, serialize=False)),
                (
                    "kind",
                    models.TextField(
                        choices=[("manual", "Manual"), ("schedule", "Automatic"), ("build_retry", "After a deploy")]
                    ),
                ),
                (
                    "state",
                    models.TextField(
                        choices=[
                            ("preparing", "Preparing"),
                            ("ready", "Ready"),
                            ("running", "Running"),
                            ("paused", "Paused"),
                            ("stopped", "Stopped"),
                            ("finished", "Finished"),
                        ],
                        db_default="preparing",
                    ),
                ),
                ("scope", models.JSONField()),
                ("scope_label", models.TextField(db_default="")),
                ("plan", models.JSONField()),
                ("patch", models.TextField(db_default="")),
                ("patched_by", models.TextField(db_default="")),
                ("group_id", models.UUIDField(null=True)),
                ("generation", models.TextField(null=True)),
                ("actor", models.TextField()),
                ("actor_id", models.TextField(db_default="")),
                ("reason", models.TextField(db_default="")),
                ("created_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("starts_at", models.DateTimeField(null=True)),
                ("snapshot_at", models.DateTimeField(null=True)),
                ("snapshot_size", models.IntegerField(null=True)),
                (
                    "fingerprints",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(),
                        db_default=models.Value(
                            [], django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), size=None)
                        ),
                        size=None,
                    ),
                ),
                ("started_at", models.DateTimeField(null=True)),
                ("finished_at", models.DateTimeField(null=True)),
                ("rate_tokens", models.FloatField(db_default=0)),
                ("rate_refilled_at", models.DateTimeField(null=True)),
                ("stop_reason", models.TextField(db_default="")),
                ("stop_params", models.JSONField(null=True)),
                ("dispatched_at", models.DateTimeField(null=True)),
                ("row_version", models.IntegerField(db_default=1)),
                ("failing_since", models.DateTimeField(null=True)),
                (
                    "warnings",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(),
                        db_default=models.Value(
                            [], django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), size=None)
                        ),
                        size=None,
                    ),
                ),
                ("warned_count", models.IntegerField(db_default=0)),
                (
                    "sources",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), null=True, size=None),
                ),
                ("generation_source", models.TextField(db_default="")),
                ("confirmed_at", models.DateTimeField(null=True)),
                ("opened_at", models.DateTimeField(null=True)),
                ("has_passed_canary", models.BooleanField(db_default=False)),
                ("next_canary_at", models.DateTimeField(null=True)),
                ("canary_count", models.IntegerField(db_default=0)),
                ("waiting_since", models.DateTimeField(null=True)),
                ("destination", models.TextField(db_default="")),
                ("pause_reason", models.TextField(db_default="")),
                ("has_gate", models.BooleanField(db_default=False, default=False)),
                ("interrupted_at", models.DateTimeField(null=True)),
            ],
            options={
                "verbose_name": "recovery run",
                "db_table": "deadletters_recovery_runs",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["-created_at", "-run_id"], name="deadletters_runs_newest"),
                    models.Index(
                        condition=models.Q(("state__in", ["preparing", "ready", "running"])),
                        fields=["starts_at", "run_id"],
                        name="deadletters_runs_active",
                    ),
                    models.Index(
                        condition=models.Q(("state__in", ["preparing", "ready", "running", "paused"])),
                        fields=["-created_at", "-run_id"],
                        name="deadletters_runs_unfinished",
                    ),
                    models.Index(fields=["group_id", "-created_at"], name="deadletters_runs_group"),
                    django.contrib.postgres.indexes.GinIndex(
                        fields=["fingerprints"], name="deadletters_runs_fingerprints"
                    ),
                    models.Index(
                        condition=models.Q(("has_gate", True)), fields=["finished_at"], name="deadletters_runs_gates"
                    ),
                    models.Index(
                        condition=models.Q(("kind", "build_retry")),
                        fields=["generation"],
                        name="deadletters_runs_generation",
                    ),
                ],
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("snapshot_at", None), ("snapshot_size", None)),
                            models.Q(("snapshot_at__isnull", False), ("snapshot_size__gte", 0)),
                            _connector="OR",
                        ),
                        name="deadletters_recovery_runs_snapshot_has_size",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("state__in", ["stopped", "finished"]), _negated=True),
                            ("finished_at__isnull", False),
                            _connector="OR",
                        ),
                        name="deadletters_recovery_runs_ended_has_time",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            ("kind__in", ["manual", "schedule", "build_retry"]),
                            ("state__in", ["preparing", "ready", "running", "paused", "stopped", "finished"]),
                        ),
                        name="deadletters_recovery_runs_state_and_kind_valid",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            ("created_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("dispatched_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("finished_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("rate_refilled_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("snapshot_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("started_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("starts_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                        ),
                        name="deadletters_recovery_runs_timestamps_in_range",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            django.db.models.lookups.Exact(
                                models.Func(
                                    models.F("scope"), function="jsonb_typeof", output_field=models.TextField()
                                ),
                                models.Value("object"),
                            ),
                            django.db.models.lookups.Exact(
                                models.Func(models.F("plan"), function="jsonb_typeof", output_field=models.TextField()),
                                models.Value("object"),
                            ),
                        ),
                        name="deadletters_recovery_runs_json_objects",
                    ),
                    models.UniqueConstraint(
                        condition=models.Q(("finished_at", None), ("kind", "build_retry")),
                        fields=("group_id", "generation", "generation_source"),
                        name="deadletters_recovery_runs_one_build_retry",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="SavedView",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("owner_id", models.TextField()),
                ("owner", models.TextField()),
                ("page", models.CharField(max_length=20)),
                ("name", models.CharField(max_length=100)),
                ("query", models.CharField(max_length=2000)),
                ("is_shared", models.BooleanField(db_default=False)),
                ("created_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
            ],
            options={
                "verbose_name": "saved view",
                "db_table": "deadletters_saved_views",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(
                        condition=models.Q(("is_shared", True)),
                        fields=["page", "name"],
                        name="deadletters_saved_views_shared",
                    )
                ],
                "constraints": [
                    models.UniqueConstraint(fields=("owner_id", "page", "name"), name="deadletters_saved_views_unique")
                ],
            },
        ),
        migrations.CreateModel(
            name="SourceToken",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("digest", models.CharField(max_length=64, unique=True)),
                ("suffix", models.CharField(max_length=4)),
                ("created_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("expires_at", models.DateTimeField(null=True)),
                ("last_used_at", models.DateTimeField(null=True)),
                (
                    "source",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="tokens",
                        to="deadletters.remotesource",
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_source_tokens",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="SourceWorker",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source", models.CharField(max_length=50)),
                ("worker_id", models.UUIDField()),
                ("name", models.TextField(db_default="")),
                ("build", models.TextField(db_default="")),
                (
                    "destinations",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), default=list, size=None),
                ),
                (
                    "brokers",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), default=list, size=None),
                ),
                ("spool_id", models.TextField(db_default="")),
                ("spooled", models.BigIntegerField(db_default=0)),
                ("refused", models.BigIntegerField(db_default=0)),
                ("dropped", models.BigIntegerField(db_default=0)),
                (
                    "warnings",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), default=list, size=None),
                ),
                ("first_seen_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("connected_since", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("last_seen_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("is_stopped", models.BooleanField(db_default=False)),
                ("counts_sequence", models.BigIntegerField(null=True)),
                ("routes", models.JSONField(db_default=models.Value({}, models.JSONField()))),
                (
                    "checks",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(),
                        db_default=models.Value(
                            [], django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), size=None)
                        ),
                        size=None,
                    ),
                ),
                ("description_digest", models.TextField(db_default="")),
                ("heartbeat_delay", models.DurationField(db_default=datetime.timedelta(0))),
                (
                    "routes_hash",
                    models.GeneratedField(
                        db_persist=True,
                        expression=models.Func(
                            django.db.models.functions.comparison.Cast("routes", models.TextField()),
                            0,
                            function="hashtextextended",
                            output_field=models.BigIntegerField(),
                        ),
                        output_field=models.BigIntegerField(),
                    ),
                ),
                ("visibility_timeout", models.IntegerField(db_default=0)),
                ("logged_errors", models.JSONField(db_default=models.Value([], models.JSONField()))),
                (
                    "patterns_hash",
                    models.GeneratedField(
                        db_persist=True,
                        expression=models.Func(
                            "logged_errors", 0, function="jsonb_hash_extended", output_field=models.BigIntegerField()
                        ),
                        output_field=models.BigIntegerField(),
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_source_workers",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["source", "first_seen_at"], name="deadletters_workers_first_seen"),
                    models.Index(fields=["source", "visibility_timeout"], name="deadletters_workers_visibility"),
                ],
                "constraints": [models.UniqueConstraint(fields=("source", "worker_id"), name="deadletters_workers_id")],
            },
        ),
        migrations.CreateModel(
            name="SubjectCount",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "subject_key", "recovery_status", blank=True, editable=False, primary_key=True, serialize=False
                    ),
                ),
                ("subject_key", models.UUIDField()),
                (
                    "recovery_status",
                    models.SmallIntegerField(
                        choices=[
                            (0, "Open"),
                            (1, "Recovering"),
                            (2, "Held"),
                            (3, "Recovered"),
                            (4, "Given up"),
                            (5, "Unconfirmed"),
                        ]
                    ),
                ),
                ("type", models.TextField()),
                ("id", models.TextField()),
                ("masked_id", models.TextField(null=True)),
                ("n", models.BigIntegerField(db_default=0)),
                ("last_seen_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("rules_version", models.TextField(db_default="")),
            ],
            options={
                "db_table": "deadletters_subject_counts",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["rules_version"], name="deadletters_subjects_version"),
                    models.Index(
                        condition=models.Q(("n__gt", 0)),
                        fields=["recovery_status", "-n"],
                        name="deadletters_subjects_top",
                    ),
                    models.Index(
                        django.db.models.functions.text.Left("type", 100),
                        models.F("recovery_status"),
                        models.OrderBy(models.F("n"), descending=True),
                        condition=models.Q(("n__gt", 0)),
                        name="deadletters_subjects_top_type",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="SubjectRule",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                (
                    "subject_type",
                    models.CharField(
                        help_text="Such as “order”.",
                        max_length=50,
                        validators=[deadletters.models.subjects.validate_subject_type],
                    ),
                ),
                (
                    "expression",
                    models.CharField(
                        help_text="JMESPath for an ID or a list of IDs, such as arguments.order_id.",
                        max_length=200,
                        validators=[deadletters.models.subjects.validate_expression],
                    ),
                ),
                ("source", models.CharField(blank=True, default="", max_length=200)),
                (
                    "message_type",
                    models.CharField(
                        blank=True,
                        help_text="A type or a task name, or a pattern such as “shop.*”. Leave empty for all types.",
                        max_length=200,
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_subject_rules",
                "required_db_vendor": "postgresql",
                "constraints": [
                    models.UniqueConstraint(
                        fields=("subject_type", "expression", "source", "message_type"),
                        name="deadletters_subject_rules_unique",
                        violation_error_message="This rule exists already.",
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="TaskCount",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source", models.CharField(max_length=50)),
                ("hour", models.DateTimeField()),
                ("task", models.TextField()),
                ("succeeded", models.BigIntegerField()),
                ("failed", models.BigIntegerField()),
                ("logged_error", models.BigIntegerField()),
                ("succeeded_since_failure", models.BigIntegerField()),
                ("last_logged_at", models.DateTimeField(null=True)),
                ("started_at", models.DateTimeField(null=True)),
                ("failure_reported_at", models.DateTimeField(null=True)),
                ("failed_attempts", models.BigIntegerField(db_default=0)),
                ("last_success_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "deadletters_task_counts",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(
                        condition=models.Q(("logged_error__gt", 0)),
                        fields=["source"],
                        name="deadletters_task_counts_logged",
                    )
                ],
                "constraints": [
                    models.UniqueConstraint(fields=("source", "hour", "task"), name="deadletters_task_counts_key")
                ],
            },
        ),
        migrations.CreateModel(
            name="TaskDelivery",
            fields=[
                ("key", models.UUIDField(primary_key=True, serialize=False)),
                ("source", models.CharField(max_length=50)),
                ("reported_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("record", models.BinaryField(null=True)),
                ("worker_id", models.UUIDField(null=True)),
                ("url", models.TextField(db_default="")),
                ("missed_checks", models.SmallIntegerField(db_default=0)),
                ("checked_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("state", models.TextField(db_default="")),
                ("source_id", models.UUIDField(null=True)),
                ("started_at", models.DateTimeField(null=True)),
                ("dead_letter_id", models.UUIDField(null=True)),
                ("is_restored", models.BooleanField(db_default=False)),
            ],
            options={
                "db_table": "deadletters_task_deliveries",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(
                        condition=models.Q(("record__isnull", False)),
                        fields=["source"],
                        name="deadletters_deliveries_running",
                    ),
                    models.Index(
                        condition=models.Q(("dead_letter_id__isnull", False)),
                        fields=["dead_letter_id"],
                        name="deadletters_deliveries_letter",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="DeadLetterPayload",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "dead_letter_id", "version", blank=True, editable=False, primary_key=True, serialize=False
                    ),
                ),
                ("version", models.IntegerField()),
                ("envelope", queues.models.fields.JSONTextField()),
                ("envelope_raw", models.BinaryField(null=True)),
                ("envelope_bytes", models.IntegerField(null=True)),
                ("message_id", models.UUIDField()),
                ("edited_by", models.TextField(null=True)),
                ("reason", models.TextField(db_default="")),
                ("at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                (
                    "dead_letter",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="payloads",
                        to="deadletters.deadletter",
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_payload_versions",
                "required_db_vendor": "postgresql",
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(("version", 1), ("edited_by__isnull", False), _connector="OR"),
                        name="deadletters_payload_versions_edits_have_an_editor",
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="DeadLetterSubject",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "dead_letter_id", "position", blank=True, editable=False, primary_key=True, serialize=False
                    ),
                ),
                ("position", models.IntegerField()),
                ("type", models.TextField()),
                ("id", models.TextField()),
                ("subject_key", models.UUIDField()),
                (
                    "dead_letter",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="subjects",
                        to="deadletters.deadletter",
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_subjects",
                "required_db_vendor": "postgresql",
                "indexes": [models.Index(fields=["subject_key", "dead_letter"], name="deadletters_subjects_key")],
            },
        ),
        migrations.CreateModel(
            name="GroupAlias",
            fields=[
                ("alias", models.UUIDField(primary_key=True, serialize=False)),
                ("merged_by", models.TextField()),
                ("merged_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("snapshot", models.JSONField(editable=False, null=True)),
                (
                    "group",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="aliases",
                        to="deadletters.failuregroup",
                    ),
                ),
            ],
            options={
                "verbose_name": "group alias",
                "verbose_name_plural": "group aliases",
                "db_table": "deadletters_group_aliases",
                "required_db_vendor": "postgresql",
                "indexes": [models.Index(fields=["group"], name="deadletters_aliases_group")],
            },
        ),
        migrations.CreateModel(
            name="GroupFingerprint",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "fingerprint", "version", blank=True, editable=False, primary_key=True, serialize=False
                    ),
                ),
                ("fingerprint", models.CharField(max_length=16)),
                ("version", models.SmallIntegerField()),
                (
                    "group",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="fingerprints",
                        to="deadletters.failuregroup",
                    ),
                ),
                (
                    "replaces",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(), db_default=[], default=list, size=None
                    ),
                ),
                ("site", models.CharField(max_length=16, null=True)),
                ("is_revised", models.BooleanField(db_default=False, default=False)),
            ],
            options={
                "db_table": "deadletters_group_fingerprints",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["group"], name="deadletters_fingerprints_group"),
                    models.Index(fields=["site", "version"], name="deadletters_fingerprints_site"),
                    models.Index(
                        condition=models.Q(("is_revised", True)), fields=["fingerprint"], name="deadletters_revised"
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="Note",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("subject_key", models.UUIDField(null=True)),
                ("text", models.TextField()),
                ("author", models.TextField()),
                ("written_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                (
                    "dead_letter",
                    models.ForeignKey(
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="notes",
                        to="deadletters.deadletter",
                    ),
                ),
                (
                    "group",
                    models.ForeignKey(
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="notes",
                        to="deadletters.failuregroup",
                    ),
                ),
                ("rules_version", models.TextField(db_default="")),
                ("search_text", models.TextField(null=True)),
            ],
            options={
                "db_table": "deadletters_notes",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["written_at"], name="deadletters_notes_newest"),
                    models.Index(fields=["rules_version"], name="deadletters_notes_version"),
                    models.Index(fields=["dead_letter", "written_at"], name="deadletters_notes_letter"),
                    models.Index(
                        condition=models.Q(("group__isnull", False)),
                        fields=["group", "written_at"],
                        name="deadletters_notes_group",
                    ),
                    models.Index(
                        condition=models.Q(("subject_key__isnull", False)),
                        fields=["subject_key", "written_at"],
                        name="deadletters_notes_subject",
                    ),
                ],
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(("text", ""), _negated=True), name="deadletters_notes_text_not_empty"
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("dead_letter__isnull", False), ("group", None), ("subject_key", None)),
                            models.Q(("dead_letter", None), ("group__isnull", False), ("subject_key", None)),
                            models.Q(("dead_letter", None), ("group", None), ("subject_key__isnull", False)),
                            _connector="OR",
                        ),
                        name="deadletters_notes_one_target",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="Occurrence",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("number", models.IntegerField()),
                ("dead_lettered_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("dead_lettered_by", models.UUIDField(null=True)),
                ("generation", models.TextField()),
                ("cycle", models.IntegerField(db_default=1)),
                ("cause", models.TextField()),
                ("failure_reason", models.IntegerField()),
                ("error_text", models.TextField(null=True)),
                ("last_reported_error", models.TextField(null=True)),
                ("failure_detail", models.JSONField(null=True)),
                ("error_fingerprint", models.CharField(max_length=16, null=True)),
                ("error_fingerprint_version", models.SmallIntegerField(null=True)),
                ("attempts", models.IntegerField()),
                ("delays", models.IntegerField(db_default=0)),
                ("recovery_item_id", models.UUIDField(null=True)),
                ("recovery_sent_at", models.DateTimeField(null=True)),
                ("recovery_actor", models.TextField(null=True)),
                (
                    "outcome",
                    models.TextField(
                        choices=[
                            ("recovered", "Recovered"),
                            ("redelivered", "Unconfirmed"),
                            ("failed_again", "Failed again"),
                            ("failed_differently", "Failed differently"),
                            ("timed_out", "Timed out"),
                            ("skipped", "Skipped"),
                            ("refused", "Not completed"),
                            ("withdrawn", "Cancelled"),
                        ],
                        null=True,
                    ),
                ),
                ("skip_reason", models.TextField(null=True)),
                ("recovery_ended_at", models.DateTimeField(null=True)),
                ("import_key", models.UUIDField(editable=False, null=True)),
                (
                    "dead_letter",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="occurrences",
                        to="deadletters.deadletter",
                    ),
                ),
                ("source_reason", models.TextField(editable=False, null=True)),
                ("replaced_fingerprint", models.CharField(editable=False, max_length=16, null=True)),
                ("is_recovery_counted", models.BooleanField(db_default=False, editable=False)),
                ("recovery_policy_id", models.BigIntegerField(editable=False, null=True)),
            ],
            options={
                "db_table": "deadletters_occurrences",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(
                        condition=models.Q(("recovery_ended_at__isnull", False)),
                        fields=["-recovery_ended_at"],
                        include=("outcome",),
                        name="deadletters_occurrences_ended",
                    ),
                    models.Index(
                        condition=models.Q(("outcome__in", ["timed_out", "refused", "withdrawn"])),
                        fields=["recovery_ended_at"],
                        name="deadletters_occurrences_unsure",
                    ),
                    models.Index(
                        condition=models.Q(("recovery_policy_id__isnull", False)),
                        fields=["recovery_policy_id", "-recovery_sent_at"],
                        name="deadletters_occurrences_policy",
                    ),
                ],
                "constraints": [
                    models.UniqueConstraint(fields=("dead_letter", "number"), name="deadletters_occurrences_numbered"),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("outcome", None), ("recovery_ended_at", None)),
                            models.Q(
                                ("outcome__isnull", False),
                                ("recovery_ended_at__isnull", False),
                                ("recovery_sent_at__isnull", False),
                            ),
                            _connector="OR",
                        ),
                        name="deadletters_occurrences_outcome_follows_recovery",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            ("dead_lettered_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("recovery_ended_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("recovery_sent_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                        ),
                        name="deadletters_occurrences_timestamps_in_range",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="OperatorAction",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("actor", models.TextField()),
                ("actor_id", models.TextField(db_default="")),
                ("action", models.TextField()),
                ("dead_letter_id", models.UUIDField(null=True)),
                ("group_id", models.UUIDField(null=True)),
                ("run_id", models.UUIDField(null=True)),
                ("message_id", models.UUIDField(null=True)),
                ("fixed_before", models.JSONField(db_column="before", null=True)),
                ("fixed_after", models.JSONField(db_column="after", null=True)),
                ("fixed_reason", models.TextField(db_column="reason", db_default="")),
                ("ip_address", models.GenericIPAddressField(null=True)),
                ("token_id", models.TextField(db_default="")),
                ("token_name", models.TextField(db_default="")),
                (
                    "text",
                    models.ForeignKey(
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="entries",
                        to="deadletters.audittext",
                    ),
                ),
            ],
            options={
                "verbose_name": "operator action",
                "db_table": "deadletters_operator_actions",
                "permissions": [("audit_accounts", "Can view the audit of accounts and the addresses of other users")],
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["dead_letter_id", "at"], name="deadletters_audit_letter"),
                    models.Index(
                        condition=models.Q(("group_id__isnull", False)),
                        fields=["group_id", "at"],
                        name="deadletters_audit_group",
                    ),
                    models.Index(
                        condition=models.Q(("run_id__isnull", False)),
                        fields=["run_id", "at"],
                        name="deadletters_audit_run",
                    ),
                    models.Index(
                        condition=models.Q(("message_id__isnull", False)),
                        fields=["message_id", "at"],
                        name="deadletters_audit_message",
                    ),
                    models.Index(fields=["-at", "-id"], name="deadletters_audit_newest"),
                    models.Index(
                        django.db.models.functions.text.Left("actor", 200),
                        models.OrderBy(models.F("at"), descending=True),
                        models.OrderBy(models.F("id"), descending=True),
                        name="deadletters_audit_actor",
                    ),
                    models.Index(
                        django.db.models.functions.text.Left("action", 200),
                        models.OrderBy(models.F("at"), descending=True),
                        models.OrderBy(models.F("id"), descending=True),
                        name="deadletters_audit_action",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="RecoveryItem",
            fields=[
                ("item_id", models.UUIDField(primary_key=True, serialize=False)),
                ("dead_letter_id", models.UUIDField()),
                ("position", models.BigIntegerField()),
                ("stream_id", models.UUIDField(null=True)),
                (
                    "state",
                    models.TextField(
                        choices=[
                            ("waiting", "Waiting"),
                            ("sent", "Recovering"),
                            ("recovered", "Recovered"),
                            ("redelivered", "Unconfirmed"),
                            ("failed_again", "Failed again"),
                            ("failed_differently", "Failed differently"),
                            ("skipped", "Skipped"),
                            ("timed_out", "Timed out"),
                        ],
                        db_default="waiting",
                    ),
                ),
                ("is_canary", models.BooleanField(db_default=False)),
                ("cycle", models.IntegerField()),
                ("row_version", models.IntegerField()),
                ("fingerprint", models.CharField(max_length=16, null=True)),
                ("fingerprint_version", models.SmallIntegerField(null=True)),
                ("sent_at", models.DateTimeField(null=True)),
                ("deadline_at", models.DateTimeField(null=True)),
                ("delayed_until", models.DateTimeField(null=True)),
                ("ended_at", models.DateTimeField(null=True)),
                ("reason", models.TextField(db_default="")),
                ("reason_params", models.JSONField(null=True)),
                (
                    "run",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="items",
                        to="deadletters.recoveryrun",
                    ),
                ),
                ("call_id", models.UUIDField(editable=False, null=True)),
                ("created_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("is_retrying", models.BooleanField(db_default=False)),
                ("sends_left", models.IntegerField(null=True)),
            ],
            options={
                "verbose_name": "recovery item",
                "db_table": "deadletters_recovery_items",
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["run", "state", "position"], name="deadletters_items_state"),
                    models.Index(
                        condition=models.Q(("state", "waiting")),
                        fields=["run", "-is_canary", "position"],
                        name="deadletters_items_next",
                    ),
                    models.Index(
                        condition=models.Q(("state", "waiting"), ("stream_id__isnull", False)),
                        fields=["run", "stream_id", "position"],
                        name="deadletters_items_stream",
                    ),
                    models.Index(
                        models.F("run"),
                        models.F("state"),
                        models.OrderBy(models.F("sends_left"), descending=True),
                        django.db.models.functions.text.MD5(
                            django.db.models.functions.comparison.Cast("item_id", models.TextField())
                        ),
                        condition=models.Q(("sends_left__isnull", False)),
                        name="deadletters_items_canaries",
                    ),
                    models.Index(
                        condition=models.Q(("sends_left__isnull", False), ("sent_at__isnull", False)),
                        fields=["run", "-sent_at"],
                        name="deadletters_items_latest",
                    ),
                    models.Index(
                        condition=models.Q(("state", "sent")), fields=["deadline_at"], name="deadletters_items_overdue"
                    ),
                ],
                "constraints": [
                    models.UniqueConstraint(fields=("dead_letter_id", "run"), name="deadletters_recovery_items_unique"),
                    models.UniqueConstraint(
                        condition=models.Q(("state", "sent")),
                        fields=("dead_letter_id",),
                        name="deadletters_recovery_items_one_in_flight",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            (
                                "state__in",
                                [
                                    "waiting",
                                    "sent",
                                    "recovered",
                                    "redelivered",
                                    "failed_again",
                                    "failed_differently",
                                    "skipped",
                                    "timed_out",
                                ],
                            )
                        ),
                        name="deadletters_recovery_items_state_valid",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            ("deadline_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("delayed_until__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("ended_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                            ("sent_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                        ),
                        name="deadletters_recovery_items_timestamps_in_range",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("state", "sent"), _negated=True),
                            models.Q(("deadline_at__isnull", False), ("sent_at__isnull", False)),
                            _connector="OR",
                        ),
                        name="deadletters_recovery_items_sent_has_times",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="RecoveryToken",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("secret", models.UUIDField(db_default=django.contrib.postgres.functions.RandomUUID(), unique=True)),
                ("cycle", models.IntegerField()),
                ("occurrence_number", models.IntegerField()),
                ("edited_version", models.IntegerField(null=True)),
                ("item_id", models.UUIDField(null=True)),
                ("issued_at", models.DateTimeField()),
                ("sent_at", models.DateTimeField(null=True)),
                ("failed_at", models.DateTimeField(null=True)),
                ("confirmed_at", models.DateTimeField(null=True)),
                ("succeeded_at", models.DateTimeField(null=True)),
                (
                    "dead_letter",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="tokens",
                        to="deadletters.deadletter",
                    ),
                ),
                ("copy_failed_at", models.DateTimeField(null=True)),
                ("by_position", models.BooleanField(db_default=False)),
                ("by_name", models.BooleanField(db_default=False)),
                ("dequeued_at", models.DateTimeField(null=True)),
                ("due_at", models.DateTimeField(null=True)),
                ("fits_by_name", models.BooleanField(db_default=False)),
                ("logged_warning", models.TextField(null=True)),
                ("other_letter_id", models.UUIDField(null=True)),
                ("refusal_build", models.TextField(null=True)),
                ("refusal_code", models.TextField(null=True)),
                ("refusal_parameters", models.TextField(null=True)),
                ("refusal_source", models.TextField(null=True)),
                ("refusal_text", models.TextField(null=True)),
                ("refused_at", models.DateTimeField(null=True)),
                ("released_for_build", models.TextField(null=True)),
                ("retry_error", models.TextField(null=True)),
            ],
            options={
                "db_table": "deadletters_recovery_tokens",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["dead_letter"], name="deadletters_tokens_letter"),
                    models.Index(
                        condition=models.Q(("logged_warning__isnull", False)),
                        fields=["item_id"],
                        name="deadletters_tokens_logged",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="Poller",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("pool", models.BigIntegerField()),
                (
                    "worker",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="+",
                        to="deadletters.sourceworker",
                    ),
                ),
                ("polls_until", models.DateTimeField()),
            ],
            options={
                "db_table": "deadletters_pollers",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(fields=["pool"], name="deadletters_pollers_pool"),
                    models.Index(fields=["worker"], name="deadletters_pollers_worker"),
                ],
            },
        ),
        RunPostgreSQL([STORAGE, STATISTICS, TRIGRAM_INDEX], RunPostgreSQL.noop),
    ]
