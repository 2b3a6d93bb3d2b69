from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0004_secret_subject_ids")]

    operations = [
        migrations.AlterField(
            model_name="failuregroup",
            name="state",
            field=models.TextField(
                choices=[
                    ("new", "New"),
                    ("ongoing", "Ongoing"),
                    ("regressed", "Regression"),
                    ("held", "Held"),
                    ("fixed", "Resolved in a build"),
                    ("resolved", "Resolved"),
                ],
                db_default="new",
            ),
        ),
        # This view reads a column that reversing the previous migration drops.
        migrations.RunSQL(migrations.RunSQL.noop, "DROP VIEW IF EXISTS deadletters_letter_holds CASCADE"),
    ]
