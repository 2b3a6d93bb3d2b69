"""Detect whether a request changed any data, by comparing `table_checksums()` before and after the request."""

from typing import Any

from django.db import connection

TABLES = (
    "wh_dead_letters",
    "deadletters_payload_versions",
    "deadletters_notes",
    "deadletters_failure_groups",
    "deadletters_recovery_runs",
    "deadletters_recovery_items",
    "queues_pauses",
    "queues_perspectives",
    "queues_perspective_subscriptions",
    "queues_dead_letter_subscriptions",
    "wh_streams",
    "queues_circuits",
    "wh_inbox",
    "wh_arrivals",
    "deadletters_saved_views",
    "deadletters_remote_sources",
    "deadletters_source_tokens",
    "deadletters_subject_rules",
    "deadletters_recovery_policies",
    "deadletters_schedules",
    "django_celery_beat_periodictask",
)
CHECKSUM = "(SELECT md5(coalesce(string_agg(t::text, '' ORDER BY t::text), '')) FROM {0} t)"


def table_checksums() -> tuple[Any, ...]:
    """Return a checksum of each table that operators can change, excluding the audit log."""
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {', '.join(CHECKSUM.format(table) for table in TABLES)}")
        return cursor.fetchone()
