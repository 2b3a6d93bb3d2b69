"""Drop the table of last visits, which are now kept in the session."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0003_recoveryrun_failing_since")]

    operations = [migrations.DeleteModel(name="LastVisit")]
