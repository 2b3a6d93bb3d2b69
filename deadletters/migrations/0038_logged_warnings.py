from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0037_lifecycle")]

    operations = [
        migrations.AddField(model_name="recoverytoken", name="logged_warning", field=models.TextField(null=True)),
        migrations.AddIndex(
            model_name="recoverytoken",
            index=models.Index(
                condition=models.Q(("logged_warning__isnull", False)),
                fields=["item_id"],
                name="deadletters_tokens_warned",
            ),
        ),
    ]
