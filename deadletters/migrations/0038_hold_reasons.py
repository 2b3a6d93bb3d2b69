from django.db import migrations

from deadletters import legacy_holds


def convert_holds(_apps, schema_editor):
    if schema_editor.connection.vendor == "postgresql":
        legacy_holds.convert_all_letters(schema_editor.connection)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0037_lifecycle")]

    operations = [migrations.RunPython(convert_holds, migrations.RunPython.noop)]
