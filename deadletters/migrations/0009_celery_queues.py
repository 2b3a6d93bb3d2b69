from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0008_schedule_facts")]
