"""Make the retry after a deploy a field of the policy, and replace 18 default policies with four.

Policies that people have made, edited or deleted keep their effect, and no letter is sent that 0.4.0 had left alone.
The statements call no SQL functions of ours.
"""

from copy import copy
from typing import Any

from django.db import migrations, models

from queues.sql import RunPostgreSQL

BUILT_IN_SOURCES = ("", "wh_inbox", "wh_outbox", "wh_perspective_events")
EXHAUSTED = "attempts_exhausted"
MANUAL = ("manual", 10, 60)
CATCH_ALL = (EXHAUSTED, None)
NOT_READY, TRANSPORT_EXCEPTION = 1, 2
SELECTORS = ("source", "message_type", "error_class", "error_code", "cause")

OLD_DEFAULTS = {
    # (cause, failure reason): (mode, limit, first delay)
    **{
        (cause, None): MANUAL
        for cause in ("terminal", "no_handler", "unreadable", "delay_cap", "worker_lost", "operator", "imported")
    },
    **{(EXHAUSTED, reason): ("recover", 3, 1800) for reason in (8, 1)},
    **{(EXHAUSTED, reason): ("recover", 3, 3600) for reason in (2, 17)},
    **{(EXHAUSTED, reason): ("recover", 0, 0) for reason in (7, 4, 3, 18)},
    (EXHAUSTED, 6): ("recover", 5, 0),
    (EXHAUSTED, 5): ("recover", 1, 21600),
    CATCH_ALL: ("recover", 1, 3600),
}
NEW_DEFAULTS = {
    (EXHAUSTED, 8): ("recover", 10, 60),
    (EXHAUSTED, 2): ("recover", 3, 900),
    (EXHAUSTED, 1): ("recover", 10, 60),
    CATCH_ALL: MANUAL,
}

# The policy update would schedule the open letters that have no time, and those that had reached a limit that rises.
HOLD_LEFT_ALONE = r"""
UPDATE wh_dead_letters l
   SET recovery_status = 2, hold_reason = 'exhausted', last_event = 'hold', next_recovery_at = NULL,
       row_version = row_version + 1
 WHERE l.recovery_status = 0 AND l.operator_disposition = 0 AND l.origin IS NULL AND l.warnings IS NULL
   AND l.source_table IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events')
   AND (l.cause = 'attempts_exhausted' OR coalesce(l.cause, '') = '' AND l.failure_reason <> 6)
   AND (SELECT p.mode <> 'manual'
               AND (l.next_recovery_at IS NULL OR p.id = ANY (%s::bigint[]) AND l.recovery_attempts >= 3)
          FROM deadletters_recovery_policies p
         WHERE p.cause IN ('', 'attempts_exhausted') AND coalesce(p.failure_reason = l.failure_reason, true)
           AND p.source IN ('', CASE l.source_table WHEN 'broker' THEN 'wh_inbox' ELSE l.source_table END)
           AND p.error_class IN ('', l.error_class) AND p.error_code IN ('', l.error_code)
           AND (p.message_type = '' OR l.message_type LIKE replace(
                regexp_replace(p.message_type, '[\\%%_]', '\\\&', 'g'), '*', '%%'))
         ORDER BY p.is_default, p.position, p.id LIMIT 1)
"""

# Version 0.4.0 retried nothing more on a build whose retries had ended, so its letters count as retried on the builds
# that ran last. A group that is marked as fixed is left to that rule.
MARK_RETRIED = """
SET CONSTRAINTS ALL IMMEDIATE;
WITH running AS (
    SELECT array_agg(DISTINCT b.build::text) AS builds
      FROM deadletters_generations b
     WHERE b.source = '' AND b.build <> 'unversioned' AND b.retries_ended_at IS NOT NULL AND NOT EXISTS (
           SELECT FROM deadletters_generations o
            WHERE o.source = '' AND o.service = b.service AND o.last_seen_at > b.last_seen_at + interval '10 minutes')
)
UPDATE wh_dead_letters l
   SET retried_on_generations = l.retried_on_generations || ARRAY(
       SELECT build FROM unnest(r.builds) AS build
        WHERE build IS DISTINCT FROM l.generation AND build <> ALL (l.retried_on_generations))
  FROM running r
 WHERE l.recovery_status IN (0, 1, 2) AND l.origin IS NULL
   AND NOT r.builds <@ (l.retried_on_generations || l.generation::text)
   AND NOT EXISTS (
       SELECT FROM deadletters_group_fingerprints f JOIN deadletters_failure_groups g USING (group_id)
        WHERE (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version) AND g.state = 'fixed');
"""


def get_default_key(policy: Any) -> tuple[str, int | None] | None:
    """Return the key in `OLD_DEFAULTS` of a default policy, or None if a person has chosen its selectors."""
    key = (policy.cause, policy.failure_reason)
    is_general = not (policy.source or policy.message_type or policy.error_class or policy.error_code)
    return key if policy.is_default and is_general and key in OLD_DEFAULTS else None


def is_unedited(policy: Any) -> bool:
    key = get_default_key(policy)
    return key is not None and OLD_DEFAULTS[key] == (policy.mode, policy.max_recoveries, policy.first_delay_seconds)


def cover_refused_connections(policies: list[Any]) -> list[Any]:
    """Return the policies, with a copy for NOT_READY of each that a person has set up for TRANSPORT_EXCEPTION.

    A refused connection had the second reason, and now has the first. A copy replaces an unedited default.
    """
    result = list(policies)
    for policy in policies:
        if policy.failure_reason != TRANSPORT_EXCEPTION or policy.source not in BUILT_IN_SOURCES or is_unedited(policy):
            continue
        twins = [
            other
            for other in result
            if other.failure_reason == NOT_READY
            and all(getattr(other, name) == getattr(policy, name) for name in SELECTORS)
        ]
        if all(map(is_unedited, twins)):
            twin = copy(policy)
            twin.pk, twin.name, twin.failure_reason = None, f"{policy.name[:85]} (not served)", NOT_READY
            result = [other for other in result if other not in twins]
            result.insert(result.index(policy) + 1, twin)
    return result


def convert_list(policies: list[Any]) -> list[Any]:
    """Convert policies, and return those that stay."""
    unedited = {
        key: policy for policy in policies if policy.pk and (key := get_default_key(policy)) and is_unedited(policy)
    }
    for policy in policies:
        is_built_in = policy.source in BUILT_IN_SOURCES and policy.cause not in ("imported", "expired")
        policy.retries_after_deploy = policy.mode != "manual" and is_built_in
    for key, policy in unedited.items():
        policy.mode, policy.max_recoveries, policy.first_delay_seconds = NEW_DEFAULTS.get(key, MANUAL)

    # Without the withdrawn defaults, their letters would reach a default that a person has changed, or none.
    if CATCH_ALL not in unedited or any(policy.is_default and not get_default_key(policy) for policy in policies):
        return policies
    withdrawn = {policy.pk for key, policy in unedited.items() if key not in NEW_DEFAULTS}
    return [policy for policy in policies if policy.pk not in withdrawn]


def convert_policies(apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    alias = schema_editor.connection.alias
    stored = apps.get_model("deadletters", "RecoveryPolicy").objects.using(alias)
    old_limits = dict(stored.values_list("pk", "max_recoveries"))
    if not old_limits:  # A new database gets its defaults after the last migration.
        return
    policies = convert_list(cover_refused_connections(list(stored.order_by("is_default", "position", "id"))))
    stored.exclude(pk__in=[policy.pk for policy in policies if policy.pk]).delete()
    for is_default in (False, True):
        for position, policy in enumerate(policy for policy in policies if policy.is_default == is_default):
            policy.position = position
    for policy in policies:
        policy.save(using=alias)
    raised = [policy.pk for policy in policies if policy.max_recoveries > old_limits.get(policy.pk, 3)]
    schema_editor.execute(HOLD_LEFT_ALONE, [raised])
    apps.get_model("deadletters", "PolicyUpdateJob").objects.using(alias).create(cause=EXHAUSTED)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0062_unknown_outcomes")]

    operations = [
        migrations.AddField(
            "recoverypolicy",
            "retries_after_deploy",
            models.BooleanField(default=False, db_default=False, verbose_name="retry after a deploy"),
        ),
        RunPostgreSQL(MARK_RETRIED, migrations.RunSQL.noop),
        migrations.RunPython(convert_policies, migrations.RunPython.noop),
        migrations.RemoveField("generation", "retries_started_at"),
        migrations.RemoveField("generation", "retries_ended_at"),
        migrations.AddField("generation", "next_scan_at", models.DateTimeField(null=True)),
        migrations.AlterField(
            "recoveryrun",
            "kind",
            models.TextField(
                choices=[("manual", "Manual"), ("schedule", "Automatic"), ("build_retry", "After a deploy")]
            ),
        ),
        migrations.RemoveConstraint("recoveryrun", "deadletters_recovery_runs_one_build_retry"),
        migrations.AddConstraint(
            "recoveryrun",
            models.UniqueConstraint(
                name="deadletters_recovery_runs_one_build_retry",
                fields=["group_id", "generation", "generation_source"],
                condition=models.Q(kind="build_retry", finished_at=None),
            ),
        ),
    ]
