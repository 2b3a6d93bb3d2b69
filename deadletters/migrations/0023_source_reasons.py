from django.db import migrations, models

from deadletters.legacy_facts import complete_letters


def derive_facts(_apps, schema_editor):
    if schema_editor.connection.vendor == "postgresql":
        # If the statistics say that the tables are empty, a nested loop compares each letter with every occurrence.
        schema_editor.execute("SET LOCAL enable_nestloop = off")
        complete_letters(schema_editor.connection)
        schema_editor.execute("SET LOCAL enable_nestloop TO DEFAULT")


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0001_squashed_0022")]

    operations = [
        migrations.AddField("deadletter", "source_reason", models.TextField(editable=False, null=True)),
        migrations.AddField("occurrence", "source_reason", models.TextField(editable=False, null=True)),
        migrations.RunPython(derive_facts, migrations.RunPython.noop),
    ]
