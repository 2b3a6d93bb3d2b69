"""Remove what only the default of giving letters to logged exceptions needed."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0069_merge_decisions")]

    operations = [
        migrations.RemoveField(model_name="taskcount", name="without_exception"),
    ]
