from django.db import migrations

from deadletters.connectors.importing.stored_tasks import read_stored_tasks


def read_tasks(_apps, schema_editor):
    if schema_editor.connection.vendor == "postgresql":
        read_stored_tasks(schema_editor.connection)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0029_refusals_and_routes")]

    operations = [migrations.RunPython(read_tasks, migrations.RunPython.noop)]
