from django.db import migrations, models

from deadletters.legacy_warnings import convert_letters


def convert_warnings(_apps, schema_editor):
    if schema_editor.connection.vendor == "postgresql":
        convert_letters(schema_editor.connection)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0037_lifecycle")]

    operations = [
        migrations.AddField("deadletter", "last_failed_at", models.DateTimeField(editable=False, null=True)),
        migrations.AddField("deadletter", "dequeued_at", models.DateTimeField(editable=False, null=True)),
        migrations.AddField("recoverytoken", "dequeued_at", models.DateTimeField(null=True)),
        migrations.RunPython(convert_warnings, migrations.RunPython.noop),
    ]
