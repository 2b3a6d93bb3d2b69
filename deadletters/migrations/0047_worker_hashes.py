import django.db.models.functions.comparison
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0046_receptions"),
    ]

    operations = [
        migrations.AddField(
            model_name="sourceworker",
            name="patterns_hash",
            field=models.GeneratedField(
                db_persist=True,
                expression=models.Func(
                    output_field=models.BigIntegerField(),
                    template="hash_array_extended(fail_on_logged_error, 1)"
                    " # hash_array_extended(ignore_logged_errors, 2)",
                ),
                output_field=models.BigIntegerField(),
            ),
        ),
        migrations.AddField(
            model_name="sourceworker",
            name="routes_hash",
            field=models.GeneratedField(
                db_persist=True,
                expression=models.Func(
                    django.db.models.functions.comparison.Cast("routes", models.TextField()),
                    0,
                    function="hashtextextended",
                    output_field=models.BigIntegerField(),
                ),
                output_field=models.BigIntegerField(),
            ),
        ),
        migrations.AddIndex(
            model_name="sourceworker",
            index=models.Index(fields=["source", "first_seen_at"], name="deadletters_workers_first_seen"),
        ),
    ]
