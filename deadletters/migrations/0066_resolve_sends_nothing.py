"""Drop the columns that told which letters a resolution sends."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0065_hold_kept_back")]

    operations = [
        migrations.RemoveField("failuregroup", "fixed_sources"),
        migrations.RemoveField("failuregroup", "inherited_runs"),
    ]
