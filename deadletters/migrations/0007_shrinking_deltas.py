"""Every count reads all of the deltas, so their tables must shrink after a flood.

Left to itself a vacuum passes over a few dead rows, and those in the last page keep all empty pages before it.
"""

from django.db import migrations


class Migration(migrations.Migration):

    dependencies = [('deadletters', '0006_visits')]

    operations = [
        migrations.RunSQL(
            f'ALTER TABLE {table} SET (vacuum_index_cleanup = on)',
            f'ALTER TABLE {table} RESET (vacuum_index_cleanup)',
        )
        for table in ('group_deltas', 'subject_deltas')
    ]
