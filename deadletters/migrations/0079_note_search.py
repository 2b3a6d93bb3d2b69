"""Add the masked copy by which notes are searched. Workers fill it in for the existing notes."""

from django.db import migrations, models

from queues.sql import RunPostgreSQL

# Without pg_trgm, the search reads every note.
TRIGRAM_INDEX = """
DO $$
BEGIN
    CREATE INDEX deadletters_notes_trigrams ON deadletters_notes USING gin (search_text gin_trgm_ops);
EXCEPTION WHEN undefined_object THEN
    NULL;
END $$;
"""


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0078_manual_mode_label"),
    ]

    operations = [
        migrations.AddField(
            model_name="note",
            name="rules_version",
            field=models.TextField(db_default=""),
        ),
        migrations.AddField(
            model_name="note",
            name="search_text",
            field=models.TextField(null=True),
        ),
        migrations.AddIndex(
            model_name="note",
            index=models.Index(fields=["written_at"], name="deadletters_notes_newest"),
        ),
        migrations.AddIndex(
            model_name="note",
            index=models.Index(fields=["rules_version"], name="deadletters_notes_version"),
        ),
        RunPostgreSQL(TRIGRAM_INDEX, migrations.RunSQL.noop),
    ]
