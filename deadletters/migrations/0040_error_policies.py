from django.db import migrations, models

from queues.sql import RunPostgreSQL

# Without its error, a policy would cover every error, so it is deleted. If it kept an error out of automatic
# recovery, the policies that might now recover that error become manual.
REMOVE_ERROR_POLICIES = """
UPDATE deadletters_recovery_policies p SET is_automatic = false, is_safe_to_repeat = false
  FROM deadletters_recovery_policies e
 WHERE e.error_class || e.error_code <> '' AND (NOT e.is_automatic OR e.max_recoveries = 0)
   AND (e.source IN ('', p.source) OR p.source = '') AND (e.cause IN ('', p.cause))
   AND (starts_with(p.message_type, split_part(e.message_type, '*', 1))
        OR starts_with(e.message_type, split_part(p.message_type, '*', 1)));
DELETE FROM deadletters_recovery_policies WHERE error_class || error_code <> '';
"""


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0039_safe_to_repeat"),
    ]

    operations = [
        migrations.AddField(
            model_name="recoverypolicy",
            name="error_class",
            field=models.CharField(max_length=200, blank=True, default="", db_default=""),
        ),
        migrations.AddField(
            model_name="recoverypolicy",
            name="error_code",
            field=models.CharField(max_length=200, blank=True, default="", db_default=""),
        ),
        migrations.AddField(
            model_name="deadletter", name="error_class", field=models.TextField(editable=False, null=True)
        ),
        migrations.AddField(
            model_name="deadletter", name="error_code", field=models.TextField(editable=False, null=True)
        ),
        migrations.RemoveConstraint(model_name="recoverypolicy", name="deadletters_recovery_policies_unique"),
        migrations.AddConstraint(
            model_name="recoverypolicy",
            constraint=models.UniqueConstraint(
                fields=("cause", "failure_reason", "source", "message_type", "error_class", "error_code"),
                name="deadletters_recovery_policies_unique",
                nulls_distinct=False,
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(("error_class", None), ("recovery_status__in", [0, 2])),
                fields=["-dead_lettered_at"],
                name="wh_dead_letters_unparsed",
            ),
        ),
        RunPostgreSQL(RunPostgreSQL.noop, reverse_sql=REMOVE_ERROR_POLICIES),
        RunPostgreSQL(
            RunPostgreSQL.noop, reverse_sql="DROP TRIGGER IF EXISTS deadletters_reset_error ON wh_dead_letters"
        ),
    ]
