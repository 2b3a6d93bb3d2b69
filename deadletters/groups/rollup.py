"""Keep the letter counts of groups and subjects up to date, and create the groups of new fingerprints.

The work has three stages:

1. When letters change, triggers insert deltas. Writers therefore never wait for a shared counter row.
2. `roll_up` runs periodically. It adds the deltas to the stored counts, and creates an untitled group for each new
   fingerprint. Its SQL is in `lifecycle/sql/groups/roll_up.sql`.
3. `describe_new_groups` *describes* each untitled group: it derives the title and the other display texts from the
   group's sample letter.
"""

import time
from collections.abc import Sequence
from datetime import timedelta
from uuid import UUID

from django.db import transaction
from django.db.models import Exists, OuterRef
from django.db.models.functions import Now

from deadletters.contents.errors.fingerprints import SQL_VERSION
from deadletters.letters import descriptions, search_index
from deadletters.letters.backlogs import find_newest_work
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupAlias,
    GroupHour,
    GroupMinute,
    GroupState,
    HourlyTotal,
    MinuteTotal,
)
from queues.db import execute, fetch_value

DELTA_BATCH_SIZE = 20_000
DESCRIBE_BATCH_SIZE = 200
DESCRIBE_SECONDS = 5
"""The time limit for giving new groups their titles. An error text can be crafted to be slow to mask."""
TREND_RETENTION = timedelta(days=90)
MINUTE_RETENTION = timedelta(hours=25)
NEW_GROUP_PERIOD = timedelta(hours=24)

# `find_newest_work` runs this query for each recent letter `l`. It returns the letter's group if that has no title yet.
_UNTITLED_SQL = """
SELECT f.group_id FROM deadletters_group_fingerprints f
 WHERE (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version)
   AND (SELECT g.title FROM deadletters_failure_groups g WHERE g.group_id = f.group_id) = ''
"""


def roll_up(limit: int = 1_000_000, *, min_version: int = SQL_VERSION) -> int:
    """Add the pending deltas to the stored counts, create new groups, and return the number of deltas applied.

    Pages show exact counts even before this runs, because their queries add the pending deltas.

    Args:
        limit: Stop after about this many deltas. The last batch may exceed the limit.
        min_version: Create groups only for fingerprints of this version or later. The default includes all versions.
            Pass `SQL_VERSION + 1` to skip the rough fingerprints that SQL computes, when `refingerprint` is about to
            replace them. Their letters are still counted.
    """
    statements = [
        ("SELECT deadletters_roll_up_groups(%s, %s)", [DELTA_BATCH_SIZE, min_version]),
        ("SELECT deadletters_roll_up_subjects(%s)", [DELTA_BATCH_SIZE]),
    ]
    total = 0
    for sql, params in statements:
        while total < limit:
            applied = fetch_value(sql, params)
            total += applied
            if applied < DELTA_BATCH_SIZE:  # Do not wait for an empty batch, because new deltas may keep arriving.
                break
    describe_new_groups()
    return total


def describe_new_groups() -> int:
    """Give one batch of untitled groups their titles and descriptions, and return how many groups were described.

    Stops after about `DESCRIBE_SECONDS`, so that the next roll-up is not delayed.
    """
    deadline = time.monotonic() + DESCRIBE_SECONDS
    untitled = FailureGroup.objects.filter(title="")
    group_ids = list(untitled.values_list("pk", flat=True)[:DESCRIBE_BATCH_SIZE])
    if not group_ids:
        return 0
    # A group's alert waits for its title. If there is a backlog, start with the groups of each source's newest letters,
    # so that one busy source does not delay the alerts of the others.
    if len(group_ids) == DESCRIBE_BATCH_SIZE:
        newest_ids = find_newest_work(_UNTITLED_SQL, DESCRIBE_BATCH_SIZE)
        group_ids = list(dict.fromkeys([*newest_ids, *group_ids]))[:DESCRIBE_BATCH_SIZE]
    # First add the sample letters to the dashboard's search index. Indexing a sample also describes its group.
    search_index.index_samples(group_ids, deadline)
    # Then describe the remaining groups, such as those whose sample was already indexed, is deleted or is unreadable.
    remaining = untitled.filter(pk__in=group_ids)
    described = len(group_ids) - remaining.count()
    with transaction.atomic():
        locked = remaining.select_for_update(skip_locked=True).in_bulk()
        in_priority_order = [locked[group_id] for group_id in group_ids if group_id in locked]
        for group in in_priority_order:
            # Describe at least one group, even after the deadline, so that every call makes progress.
            if described and time.monotonic() >= deadline:
                break
            describe_group(group)
            described += 1
    return described


def describe_group(group: FailureGroup) -> None:
    """Derive a group's title and other display texts from the masked error of its sample letter, and save them."""
    descriptions.describe(group)
    # `rules_version` records which masking rules were applied to the texts.
    group.save(update_fields=[*descriptions.FIELDS, "rules_version"])


def replace_samples(group_ids: Sequence[UUID]) -> None:
    """Give each of these groups a new sample letter if its sample has been deleted.

    A group copies text from its sample letter, and that text must not outlive the letter. A group without letters gets
    neutral text instead. See `lifecycle/sql/groups/samples.sql`.
    """
    execute("SELECT deadletters_replace_samples(%s)", [list(group_ids)])


def cleanup() -> None:
    """Do the periodic maintenance of groups.

    This deletes expired trend data, replaces sample letters that have been deleted, and changes the state of groups
    from new to ongoing after `NEW_GROUP_PERIOD`.
    """
    sample = DeadLetter.objects.filter(pk=OuterRef("sample_letter_id"))
    with_deleted_sample = FailureGroup.objects.filter(~Exists(sample), sample_letter_id__isnull=False)
    outdated_ids = with_deleted_sample.values_list("pk", flat=True)
    # A merge stores a copy of each merged group, including its sample text, so that the merge can be undone.
    # `replace_samples` also removes deleted letters' text from these copies, if it is given the merge's target group.
    merge_targets = GroupAlias.objects.values_list("group", flat=True).distinct()
    replace_samples([*outdated_ids[:DELTA_BATCH_SIZE], *merge_targets])
    for model in (GroupHour, HourlyTotal):
        model.objects.filter(hour__lt=Now() - TREND_RETENTION).delete()
    for by_minute in (GroupMinute, MinuteTotal):
        by_minute.objects.filter(minute__lt=Now() - MINUTE_RETENTION).delete()
    groups = FailureGroup.objects.filter(state=GroupState.NEW, first_seen_at__lt=Now() - NEW_GROUP_PERIOD)
    # A merged group's `first_seen_at` may come from an older group, which an unmerge would take back.
    merges = GroupAlias.objects.filter(group=OuterRef("pk"), snapshot__isnull=False)
    groups = groups.exclude(Exists(merges), state_at__gte=Now() - NEW_GROUP_PERIOD)
    groups.update(state=GroupState.ONGOING, state_at=Now())
