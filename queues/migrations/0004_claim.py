"""The claim of each work table, which may begin at low-water marks."""

from django.db import migrations

from queues.sql import WORK_TABLES, run


class Migration(migrations.Migration):

    dependencies = [('queues', '0003_engine')]

    operations = [
        run('claim_v2', 'DROP FUNCTION claim_{{work}}, low_water_{{work}}', names=names)
        for names in WORK_TABLES.values()
    ]
