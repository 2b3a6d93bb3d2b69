"""Leave the messages that an operator has removed out of the index that orders the recoveries of a stream."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0001_squashed_0073")]

    operations = [
        migrations.RemoveIndex("deadletter", "wh_dead_letters_stream_order"),
        migrations.AddIndex(
            "deadletter",
            models.Index(
                models.F("stream_id"),
                models.Func(template="coalesce(source_row -> 'position', '0')", output_field=models.JSONField()),
                models.F("first_dead_lettered_at"),
                models.F("dead_letter_id"),
                name="wh_dead_letters_stream_order",
                condition=models.Q(recovery_status__in=[0, 2], stream_id__isnull=False) & ~models.Q(cause="operator"),
            ),
        ),
    ]
