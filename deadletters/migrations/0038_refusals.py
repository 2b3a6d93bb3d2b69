from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0037_lifecycle")]

    operations = [
        migrations.AddField(model_name="recoverytoken", name="by_name", field=models.BooleanField(db_default=False)),
        migrations.AddField(model_name="recoverytoken", name="refusal_source", field=models.TextField(null=True)),
        migrations.AddField(model_name="recoverytoken", name="refusal_build", field=models.TextField(null=True)),
        migrations.AddField(model_name="recoverytoken", name="refusal_parameters", field=models.TextField(null=True)),
        migrations.AddField(
            model_name="recoverytoken", name="fits_by_name", field=models.BooleanField(db_default=False)
        ),
        migrations.AddField(model_name="recoverytoken", name="released_for_build", field=models.TextField(null=True)),
    ]
