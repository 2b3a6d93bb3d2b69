"""The SQL functions and triggers of the alerts. The files are templates, like those of `deadletters.lifecycle.sql`."""

from pathlib import Path

from deadletters.contrib.alerts.models import ALERT_PREFIX
from deadletters.lifecycle import sql as lifecycle_sql
from deadletters.models.letters import ALERT_MESSAGE_TYPE
from queues.sql import render_files

SQL_DIR = Path(__file__).parent
FILES = ["overrides.sql", "stalls.sql", "incidents.sql", "incident_messages.sql"]
CONSTANTS = {**lifecycle_sql.CONSTANTS, "alert_type": f"'{ALERT_MESSAGE_TYPE}'", "alert_prefix": f"'{ALERT_PREFIX}'"}


def render_definitions() -> str:
    """Return the SQL of all `FILES` as one script, with every placeholder replaced."""
    return render_files([SQL_DIR / name for name in FILES], lifecycle_sql.SNAPSHOTS, CONSTANTS)
