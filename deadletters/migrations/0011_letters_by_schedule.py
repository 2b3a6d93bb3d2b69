from django.contrib.postgres.indexes import GinIndex, OpClass
from django.db import migrations, models
from django.db.models.lookups import IsNull

from queues.indexes import BuildIndex

RUNS = models.Func(template="coalesce(origin -> 'schedules', metadata -> 'schedules')", output_field=models.JSONField())


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("deadletters", "0010_letter_diagnostics")]

    operations = [
        BuildIndex(
            "deadletter",
            GinIndex(
                OpClass(RUNS, "jsonb_path_ops"),
                name="wh_dead_letters_by_schedule",
                condition=models.Q(IsNull(RUNS, False)),
                fastupdate=False,
            ),
        ),
    ]
