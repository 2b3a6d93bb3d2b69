"""Turn the ranked policies into a list, and probes, cooldowns and repeats into one schedule.

Nothing that was manual or blocked becomes automatic. The statements call no SQL functions of ours.
"""

import re
import sys
from collections.abc import Iterator
from typing import Any

from django.db import migrations, models
from django.db.models import F, Q
from django.db.models.fields.json import KT
from django.db.models.functions import MD5, Cast

from queues.sql import RunPostgreSQL

DEFAULT_SELECTORS = [
    *((cause, None) for cause in ("terminal", "no_handler", "unreadable", "delay_cap", "worker_lost", "operator")),
    ("imported", None),
    *(("attempts_exhausted", reason) for reason in (8, 2, 1, 6, 5, 7, 4, 3, 17, 18, None)),
]
"""The cause and reason of each default policy, in order."""
MAX_COOLDOWN_SECONDS = 86_400


def get_rank(policy: Any) -> tuple[int, ...]:
    """Return the key by which version 0.3.0 chose among the policies that matched. The lowest won."""
    return (
        -len(policy.message_type.replace("*", "")),
        "*" in (policy.message_type or "*"),
        *(not value for value in (policy.source, policy.error_class, policy.error_code, policy.cause)),
        policy.failure_reason is None,
        policy.is_automatic,
        not policy.is_safe_to_repeat,
        policy.pk,
    )


def was_exemption(automatic: Any, manual: Any) -> bool:
    """Return True if an automatic policy lay within one that sends nothing, and overrode it."""
    pattern = ".*".join(map(re.escape, (manual.message_type or "*").split("*")))
    names = ("source", "error_class", "error_code", "cause")
    reasons = {automatic.failure_reason, manual.failure_reason} - {None}
    return (
        all(getattr(manual, name) in ("", getattr(automatic, name)) for name in names)
        and re.fullmatch(pattern, automatic.message_type, re.DOTALL) is not None
        and len(reasons) <= 1
        and get_rank(automatic) < get_rank(manual)
    )


def convert_policy(policy: Any) -> None:
    # The pattern "*" did not outrank a default, so it must not come before the defaults now.
    message_type = policy.message_type.strip("*") if policy.is_automatic else policy.message_type
    is_general = not (policy.source or message_type or policy.error_class or policy.error_code)
    policy.is_default = is_general and (policy.cause, policy.failure_reason) in DEFAULT_SELECTORS
    policy.mode = "repeat" if policy.is_safe_to_repeat else "recover"
    if not policy.is_automatic:
        policy.mode, policy.max_recoveries = "manual", 10
    has_cooldown = policy.is_automatic and not policy.waits_for_canary
    policy.first_delay_seconds = min(policy.first_delay_seconds, MAX_COOLDOWN_SECONDS) if has_cooldown else 60


def selects_error(policy: Any) -> bool:
    return bool(policy.error_class or policy.error_code) or policy.failure_reason is not None


def convert_list(policies: list[Any]) -> list[Any]:
    """Convert policies, and return the operators' manual ones, then their automatic ones by rank, then the defaults."""
    # A safe task's policy matches lost workers whatever error it selects, and that error did not count for its rank.
    overrated = {
        (policy.source, policy.message_type)
        for policy in policies
        if policy.is_safe_to_repeat and policy.max_recoveries and selects_error(policy)
    }

    def get_key(policy: Any) -> tuple[Any, ...]:
        could_outrank = policy.is_safe_to_repeat or selects_error(policy)
        blocks = could_outrank and not policy.max_recoveries and (policy.source, policy.message_type) in overrated
        rank = get_rank(policy)
        return policy.is_automatic, rank[:3], not blocks, rank[3:]

    policies = sorted(policies, key=get_key)
    for policy in policies:
        convert_policy(policy)
    own = [policy for policy in policies if not policy.is_default]
    defaults = [policy for policy in policies if policy.is_default]
    defaults.sort(key=lambda policy: DEFAULT_SELECTORS.index((policy.cause, policy.failure_reason)))
    for position, policy in (*enumerate(own), *enumerate(defaults)):
        policy.position = position
    return own + defaults


def list_changes(policies: list[Any]) -> Iterator[str]:
    """Yield a message for each change in what a list of converted policies covers."""
    for position, policy in enumerate(policies):
        if not policy.is_automatic or not policy.max_recoveries:
            continue
        for earlier in policies[:position]:
            if was_exemption(policy, earlier):
                yield (
                    f'The automatic policy "{policy.name}" no longer overrides the policy "{earlier.name}".'
                    " To restore that exemption, put an automatic policy first on the Policies page."
                )
        if policy.cause == "terminal" and not policy.source.startswith("wh_"):
            yield f'The automatic policy "{policy.name}" will also cover Celery tasks that raise Terminal.'


def convert_policies(apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    stored = apps.get_model("deadletters", "RecoveryPolicy").objects.using(schema_editor.connection.alias)
    policies = convert_list(list(stored.all()))
    for policy in policies:
        policy.save()
    for message in list_changes(policies):
        sys.stdout.write(f"\n    {message}")


RESTORE = """
SET CONSTRAINTS ALL IMMEDIATE;
UPDATE deadletters_recovery_policies
   SET is_automatic = mode <> 'manual' AND cause <> '', is_safe_to_repeat = mode = 'repeat' AND cause <> '';
UPDATE deadletters_recovery_runs SET next_canary_at = coalesce(next_canary_at, now()) WHERE waiting_since IS NOT NULL;
UPDATE deadletters_recovery_runs
   SET plan = plan || '{"wait_seconds": 86400}', wait_ends_at = coalesce(finished_at, now() + interval '1 day')
 WHERE kind = 'schedule' AND has_gate;
"""

CONVERT_RUNS = """
SET CONSTRAINTS ALL IMMEDIATE;
UPDATE deadletters_recovery_runs
   SET has_gate = true, has_passed_canary = true, next_canary_at = NULL
 WHERE wait_ends_at IS NOT NULL OR kind = 'schedule' AND plan -> 'wait_seconds' > '0';
UPDATE deadletters_recovery_runs
   SET plan = plan || '{"wait_seconds": 0}', wait_ends_at = NULL, started_at = coalesce(started_at, now()),
       state = CASE WHEN state IN ('preparing', 'ready') THEN 'running' ELSE state END,
       waiting_since = CASE WHEN finished_at IS NULL THEN coalesce(waiting_since, now()) END
 WHERE kind = 'schedule' AND has_gate;
-- A group and source have one gate. An earlier run hands its letters over to that, but not while it is paused.
UPDATE deadletters_recovery_runs r SET has_gate = false, waiting_since = NULL
 WHERE kind = 'schedule' AND has_gate AND finished_at IS NULL AND EXISTS (
       SELECT FROM deadletters_recovery_runs later
        WHERE later.group_id = r.group_id AND later.sources = r.sources AND later.kind = 'schedule' AND later.has_gate
          AND later.created_at > r.created_at);
UPDATE deadletters_recovery_runs SET stop_reason = 'error_did_not_clear'
 WHERE stop_reason IN ('no_probe_sent', 'no_receipts');

-- A run does not take back a letter that it had left to a person.
UPDATE deadletters_recovery_items i
   SET is_canary = false,
       sends_left = CASE WHEN i.reason = 'kept_failing' OR i.state = 'failed_differently' AND NOT i.is_probe THEN 0
                         ELSE greatest((i.state = 'waiting')::integer, 10 - (
                              SELECT count(*) FROM deadletters_occurrences o
                               WHERE o.dead_letter_id = i.dead_letter_id AND o.recovery_item_id = i.item_id)) END
 WHERE i.state <> 'skipped'
   AND i.run_id IN (SELECT run_id FROM deadletters_recovery_runs WHERE has_gate AND finished_at IS NULL);
UPDATE deadletters_recovery_items
   SET reason = CASE reason WHEN 'manual_policy' THEN 'manual' WHEN 'repeat_not_due' THEN 'scheduled'
                            WHEN 'waits_again' THEN 'run_stopped' ELSE 'exhausted' END
 WHERE reason IN ('manual_policy', 'repeat_not_due', 'waits_again', 'held_after_wait', 'kept_failing',
                  'no_retries_left');
"""

CONVERT_LETTERS = """
-- The probes and repeats that a letter has had count towards its limit.
UPDATE wh_dead_letters SET recovery_attempts = repeat_count WHERE repeat_count > recovery_attempts;
UPDATE wh_dead_letters l SET recovery_attempts = probed.sends
  FROM (SELECT o.dead_letter_id, count(*) AS sends
          FROM deadletters_recovery_runs r
          JOIN deadletters_recovery_items i USING (run_id)
          JOIN deadletters_occurrences o ON o.dead_letter_id = i.dead_letter_id AND o.recovery_item_id = i.item_id
          JOIN wh_dead_letters d ON d.dead_letter_id = i.dead_letter_id
         WHERE r.kind = 'schedule' AND (r.has_gate OR i.is_probe) AND d.recovery_status IN (0, 1, 2)
           AND (o.recovery_sent_at < d.decided_at) IS NOT TRUE
         GROUP BY 1) probed
 WHERE l.dead_letter_id = probed.dead_letter_id AND l.recovery_attempts < probed.sends;
-- Only a counted send is taken back when automation stops.
UPDATE deadletters_occurrences o SET is_recovery_counted = true
  FROM wh_dead_letters l
  JOIN deadletters_recovery_items i ON i.item_id = l.current_item_id
  JOIN deadletters_recovery_runs r USING (run_id)
 WHERE l.recovery_status = 1 AND i.is_probe AND r.kind = 'schedule'
   AND o.dead_letter_id = l.dead_letter_id AND o.number = l.occurrence_count;

-- After ten repeats, neither a higher limit nor a fix could send a letter.
UPDATE wh_dead_letters
   SET recovery_status = 2, hold_reason = 'inspect', last_event = 'hold', next_recovery_at = NULL,
       row_version = row_version + 1
 WHERE repeat_count >= 10 AND recovery_status IN (0, 2) AND coalesce(hold_reason, 'exhausted') = 'exhausted';

-- A time now says that a handler has appeared. A job restores the times of the letters that have an automatic policy.
UPDATE wh_dead_letters SET next_recovery_at = NULL
 WHERE cause = 'no_handler' AND recovery_status = 0 AND next_recovery_at IS NOT NULL AND operator_disposition <> 1;
INSERT INTO deadletters_policy_update_jobs (cause)
SELECT DISTINCT cause FROM deadletters_recovery_policies WHERE cause = 'no_handler' AND is_automatic;

-- The scheduler had postponed the letters that wait in its runs.
UPDATE wh_dead_letters SET next_recovery_at = now()
 WHERE recovery_status = 0 AND next_recovery_at > now() AND dead_letter_id IN (
       SELECT i.dead_letter_id FROM deadletters_recovery_runs r JOIN deadletters_recovery_items i USING (run_id)
        WHERE r.kind = 'schedule' AND r.finished_at IS NULL AND i.state = 'waiting');
"""

ADD_FACTS = """
-- A task that reached a time limit may have done its work. Status 3 is Recovered.
UPDATE wh_dead_letters l
   SET warnings = jsonb_build_array(jsonb_build_object(
           'code', 'may_have_run', 'since', l.dead_lettered_at,
           'text', 'The task reached its time limit. It may have done some or all of its work by then.'
       )) || coalesce(nullif(l.warnings, 'null'), '[]'),
       row_version = l.row_version + 1
 WHERE l.origin IS NOT NULL AND l.recovery_status <> 3
   AND NOT coalesce(jsonb_path_exists(l.warnings, '$[*] ? (@.code == "may_have_run" && !exists(@.delivery))'), false)
   AND EXISTS (
       SELECT FROM (SELECT l.source_reason, l.error_text
                     UNION ALL
                    SELECT o.source_reason, o.error_text FROM deadletters_occurrences o
                     WHERE o.dead_letter_id = l.dead_letter_id) f
        WHERE f.source_reason IN ('soft_time_limit_exceeded', 'time_limit_exceeded')
           OR strpos(f.error_text, 'billiard.exceptions.SoftTimeLimitExceeded') > 0);

-- Beat has sent these tasks. A subtask may have a copy of the headers, but has another root and parent.
UPDATE wh_dead_letters
   SET origin = origin || '{"is_periodic": true}'
 WHERE origin ->> 'message_format' = 'celery' AND recovery_status <> 3
   AND (metadata #> '{headers, celery_beat_task}' = 'true' OR metadata #>> '{headers, periodic_task_name}' <> ''
        OR metadata #> '{properties, periodic_task_name}' IS NOT NULL)
   AND coalesce(metadata #>> '{headers, root_id}', metadata #>> '{headers, id}') = metadata #>> '{headers, id}'
   AND coalesce(metadata #>> '{headers, parent_id}', metadata #>> '{headers, id}') = metadata #>> '{headers, id}'
   AND coalesce(metadata #>> '{headers, replaced_task_nesting}', '0') = '0';
"""

MODES = [
    ("manual", "Leave to a person"),
    ("recover", "Recover failures"),
    ("repeat", "Also recover tasks that may have done their work"),
]


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0051_rollouts_and_visibility_timeouts")]

    operations = [
        # The new columns.
        migrations.AlterModelOptions(
            "recoverypolicy",
            {
                "ordering": ["is_default", "position", "id"],
                "verbose_name": "recovery policy",
                "verbose_name_plural": "recovery policies",
            },
        ),
        migrations.AddField("recoverypolicy", "position", models.IntegerField(default=0, db_default=0)),
        migrations.AddField("recoverypolicy", "is_default", models.BooleanField(default=False, db_default=False)),
        migrations.AddField(
            "recoverypolicy", "mode", models.TextField(choices=MODES, default="recover", db_default="recover")
        ),
        migrations.RenameField("recoverypolicy", "cooldown_seconds", "first_delay_seconds"),
        migrations.AlterField(
            "recoverypolicy", "first_delay_seconds", models.PositiveIntegerField(default=60, db_default=60)
        ),
        migrations.AlterField(
            "recoverypolicy", "max_recoveries", models.PositiveIntegerField(default=10, db_default=10)
        ),
        migrations.AddField("recoveryrun", "has_gate", models.BooleanField(default=False, db_default=False)),
        migrations.RenameField("recoveryrun", "next_probe_at", "next_canary_at"),
        migrations.RenameField("recoveryrun", "probe_count", "canary_count"),
        migrations.RenameField("recoveryrun", "restarted_at", "opened_at"),
        migrations.AddField("recoveryrun", "interrupted_at", models.DateTimeField(null=True)),
        migrations.AddField("recoveryitem", "sends_left", models.IntegerField(null=True)),
        migrations.AddField("occurrence", "recovery_policy_id", models.BigIntegerField(null=True, editable=False)),
        migrations.AddField("deadletter", "due_since", models.DateTimeField(null=True, editable=False)),
        migrations.RemoveConstraint("recoverypolicy", "deadletters_recovery_policies_automatic_has_cause"),
        migrations.RemoveConstraint("recoverypolicy", "deadletters_recovery_policies_declares_one_task"),
        migrations.RemoveConstraint("recoverypolicy", "deadletters_recovery_policies_action_valid"),
        # The data. The installed triggers still read the old columns.
        migrations.RunPython(convert_policies, migrations.RunPython.noop),
        RunPostgreSQL([CONVERT_RUNS, CONVERT_LETTERS, ADD_FACTS], [RESTORE]),
        # The old columns.
        migrations.RemoveField("recoverypolicy", "is_automatic"),
        migrations.RemoveField("recoverypolicy", "waits_for_canary"),
        migrations.RemoveField("recoverypolicy", "is_safe_to_repeat"),
        migrations.RemoveField("recoverypolicy", "exhausted_action"),
        migrations.RemoveIndex("recoveryrun", "deadletters_runs_waits"),
        migrations.RemoveField("recoveryrun", "last_probe_id"),
        migrations.RemoveField("recoveryrun", "cleared_at"),
        migrations.RemoveField("recoveryrun", "recent_failure_count"),
        migrations.RemoveField("recoveryitem", "is_probe"),
        migrations.RemoveField("recoveryitem", "return_count"),
        migrations.RemoveField("deadletter", "repeat_count"),
        # Constraints and indexes.
        migrations.AddIndex(
            "occurrence",
            models.Index(
                name="deadletters_occurrences_policy",
                fields=["recovery_policy_id", "-recovery_sent_at"],
                condition=Q(recovery_policy_id__isnull=False),
            ),
        ),
        migrations.AddConstraint(
            "recoverypolicy",
            models.CheckConstraint(
                name="deadletters_recovery_policies_mode_valid", condition=Q(mode__in=["manual", "recover", "repeat"])
            ),
        ),
        migrations.AddConstraint(
            "recoverypolicy",
            models.CheckConstraint(
                name="deadletters_recovery_policies_repeats_one_task",
                condition=~Q(mode="repeat") | ~Q(source="") & ~Q(message_type="") & ~Q(message_type__contains="*"),
            ),
        ),
        migrations.AddIndex(
            "recoveryrun",
            models.Index(name="deadletters_runs_gates", fields=["finished_at"], condition=Q(has_gate=True)),
        ),
        migrations.AddIndex(
            "recoveryitem",
            models.Index(
                F("run"),
                F("state"),
                F("sends_left").desc(),
                MD5(Cast("item_id", models.TextField())),
                name="deadletters_items_canaries",
                condition=Q(sends_left__isnull=False),
            ),
        ),
        migrations.AddIndex(
            "recoveryitem",
            models.Index(
                name="deadletters_items_latest",
                fields=["run", "-sent_at"],
                condition=Q(sends_left__isnull=False, sent_at__isnull=False),
            ),
        ),
        migrations.AddIndex(
            "deadletter",
            models.Index(
                name="wh_dead_letters_backoff",
                fields=["error_fingerprint", "error_fingerprint_version"],
                condition=Q(recovery_attempts__gt=0, recovery_status=0, next_recovery_at__isnull=False),
            ),
        ),
        migrations.AddIndex(
            "deadletter",
            models.Index(
                KT("origin__digest"),
                F("source_table"),
                F("first_dead_lettered_at"),
                name="wh_dead_letters_sent_digests",
                condition=Q(recovery_attempts__gt=0, origin__isnull=False),
            ),
        ),
        migrations.AddIndex(
            "deadletter",
            models.Index(
                F("stream_id"),
                models.Func(template="coalesce(source_row -> 'position', '0')", output_field=models.JSONField()),
                F("first_dead_lettered_at"),
                F("dead_letter_id"),
                name="wh_dead_letters_stream_order",
                condition=Q(stream_id__isnull=False, recovery_status__in=[0, 2]),
            ),
        ),
    ]
