"""What an operator can change, as one value to compare."""

from typing import Any

from django.db import connection

TABLES = (
    *(
        "wh_dead_letters",
        "deadletters_payload_versions",
        "deadletters_notes",
        "deadletters_failure_groups",
        "deadletters_recovery_runs",
        "deadletters_recovery_items",
    ),
    *("queues_pauses", "wh_streams", "queues_circuits", "wh_inbox", "wh_arrivals", "deadletters_saved_views"),
)
SUM = "(SELECT md5(coalesce(string_agg(t::text, '' ORDER BY t::text), '')) FROM {0} t)"


def table_checksums() -> tuple[Any, ...]:
    """Return a sum of every table that an operator changes, but for the audit."""
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {', '.join(SUM.format(table) for table in TABLES)}")
        return cursor.fetchone()
