"""Change the label of the policy mode `manual`. The table and its values stay the same."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0077_emergencies"),
    ]

    operations = [
        migrations.AlterField(
            model_name="recoverypolicy",
            name="mode",
            field=models.TextField(
                choices=[
                    ("manual", "Manual"),
                    ("recover", "Recover failures"),
                    ("repeat", "Also recover tasks that may have done their work"),
                ],
                db_default="recover",
                default="recover",
            ),
        ),
    ]
