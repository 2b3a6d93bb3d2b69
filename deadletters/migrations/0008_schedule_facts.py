from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0007_note_subjects")]
