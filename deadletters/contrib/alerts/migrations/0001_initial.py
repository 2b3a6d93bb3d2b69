"""Create the tables of the alerts."""

import uuid

import django.core.validators
import django.db.models.deletion
import django.db.models.functions.datetime
from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = [("deadletters", "__first__")]

    operations = [
        migrations.CreateModel(
            name="AlertRule",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("name", models.CharField(max_length=100)),
                (
                    "kind",
                    models.CharField(
                        choices=[
                            ("incident", "Incident"),
                            ("spike", "Spike"),
                            ("old_letter", "Letter open for too long"),
                            ("run_stopped", "Recovery run stopped"),
                            ("worker_silent", "Workers silent"),
                            ("connector_silent", "Source silent"),
                            ("summary", "Daily summary"),
                        ],
                        default="incident",
                        max_length=20,
                        verbose_name="condition",
                    ),
                ),
                ("channel", models.CharField(max_length=100)),
                (
                    "message_type",
                    models.CharField(
                        blank=True,
                        help_text="Only letters whose task starts with this text. Leave empty for all letters.",
                        max_length=200,
                        verbose_name="task",
                    ),
                ),
                (
                    "minutes",
                    models.PositiveIntegerField(
                        default=10,
                        help_text="The window of a spike, the age of a letter, or the length of a silence.",
                        validators=[
                            django.core.validators.MinValueValidator(1),
                            django.core.validators.MaxValueValidator(525600),
                        ],
                    ),
                ),
                (
                    "threshold",
                    models.PositiveIntegerField(
                        default=100,
                        help_text="For a spike, the number of letters of one group within the window.",
                        validators=[
                            django.core.validators.MinValueValidator(1),
                            django.core.validators.MaxValueValidator(100000),
                        ],
                    ),
                ),
                ("is_enabled", models.BooleanField(default=True, verbose_name="enabled")),
                (
                    "created_at",
                    models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), editable=False),
                ),
                ("source", models.CharField(blank=True, default="", max_length=200)),
                ("channel_worked_at", models.DateTimeField(editable=False, null=True)),
                (
                    "scope",
                    models.CharField(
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
                (
                    "outage_minutes",
                    models.PositiveIntegerField(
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
                (
                    "emergency_threshold",
                    models.PositiveIntegerField(
                        db_default=2,
                        default=2,
                        help_text=(
                            "An incident is an emergency once this many messages of one type fail with an "
                            "unexpected error."
                        ),
                        validators=[
                            django.core.validators.MinValueValidator(1),
                            django.core.validators.MaxValueValidator(100),
                        ],
                        verbose_name="emergency threshold (messages)",
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_alert_rules",
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="Alert",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("key", models.TextField()),
                ("last_seen_at", models.DateTimeField()),
                (
                    "rule",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="alerts",
                        to="deadletters_alerts.alertrule",
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_alerts",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="Incident",
            fields=[
                ("id", models.UUIDField(default=uuid.uuid4, primary_key=True, serialize=False)),
                ("started_at", models.DateTimeField()),
                ("last_failed_at", models.DateTimeField(null=True)),
                ("is_new_error", models.BooleanField(default=False)),
                ("regressed_at", models.DateTimeField(null=True)),
                ("due_at", models.DateTimeField(null=True)),
                (
                    "rule",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="incidents",
                        to="deadletters_alerts.alertrule",
                    ),
                ),
                ("announced_size", models.BigIntegerField(default=0)),
                ("source", models.TextField(default="")),
                ("lane", models.TextField(default="")),
                (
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
                ("fingerprint", models.CharField(default="", max_length=16)),
                ("error_title", models.TextField(default="")),
                ("recurrences", models.IntegerField(default=0)),
                (
                    "severity",
                    models.IntegerField(
                        choices=[(0, "None"), (1, "Retrying"), (2, "Needs Attention"), (3, "Emergency")], default=0
                    ),
                ),
                (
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
                (
                    "page",
                    models.ForeignKey(
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.SET_NULL,
                        related_name="incidents",
                        to="deadletters_alerts.alert",
                    ),
                ),
                ("notified_at", models.DateTimeField(null=True)),
                ("has_successes", models.BooleanField(db_default=False, default=False)),
                ("outcomes", models.JSONField(default=dict)),
            ],
            options={
                "db_table": "deadletters_incidents",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="IncidentMessage",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("dead_letter_id", models.UUIDField(null=True)),
                ("failed_at", models.DateTimeField(null=True)),
                (
                    "incident",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="+",
                        to="deadletters_alerts.incident",
                    ),
                ),
                (
                    "rule",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="incident_messages",
                        to="deadletters_alerts.alertrule",
                    ),
                ),
                ("first_failed_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("message_id", models.UUIDField(null=True)),
            ],
            options={
                "db_table": "deadletters_incident_messages",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.AddConstraint(
            model_name="alert",
            constraint=models.UniqueConstraint(fields=("rule", "key"), name="deadletters_alerts_unique"),
        ),
        migrations.AddIndex(
            model_name="incident",
            index=models.Index(fields=["rule", "fingerprint"], name="deadletters_incidents_error"),
        ),
        migrations.AddIndex(
            model_name="incident",
            index=models.Index(fields=["page"], name="deadletters_incidents_page"),
        ),
        migrations.AddIndex(
            model_name="incidentmessage",
            index=models.Index(fields=["rule", "incident", "id"], name="deadletters_incident_members"),
        ),
        migrations.AddIndex(
            model_name="incidentmessage",
            index=models.Index(fields=["dead_letter_id"], name="deadletters_incident_letter"),
        ),
        migrations.AddIndex(
            model_name="incidentmessage",
            index=models.Index(
                condition=models.Q(("message_id__isnull", False)),
                fields=["message_id"],
                name="deadletters_incident_queued",
            ),
        ),
    ]
