"""Index the owners of groups, for the page "Assigned to me"."""

import django.db.models.functions.text
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0080_daily_summary"),
    ]

    operations = [
        migrations.AddIndex(
            model_name="failuregroup",
            index=models.Index(
                django.db.models.functions.text.Left("owner", 200),
                condition=models.Q(("owner__isnull", False)),
                name="deadletters_groups_owner",
            ),
        ),
    ]
