"""The counts of an earlier version learn which letters are scheduled."""

from importlib import import_module

from django.db import connection

from deadletters.models import DeadLetter, GroupDelta
from deadletters.triage.groups import rollup
from deadletters.triage.groups.recount import recount
from tests.db.triage.groups.test_waits import create_scheduled

migration = import_module("deadletters.migrations.0073_count_scheduled")


def test_counts_and_pending_deltas_are_divided(db):
    letter, *_others = create_scheduled(3)
    rollup.roll_up()
    DeadLetter.objects.filter(pk=letter.pk).delete()
    GroupDelta.objects.update(is_scheduled=False)

    with connection.schema_editor() as editor:
        editor.execute("DELETE FROM deadletters_group_counts WHERE n = 0")
        editor.execute("UPDATE deadletters_group_counts SET is_scheduled = false")
        migration.forwards(None, editor)

    assert recount() == 0
