"""Declare the JSON objects for groups, subjects and recovery runs, for the API and the command line.

Each `Shape` works like a serializer (see `deadletters.exports.shapes`). A string or function passed to a field says
where its value comes from. By default, that is the attribute with the field's name. `help_text` appears in the schema.
"""

from typing import Any

from deadletters.base.filters import DISPOSITIONS, STATUSES
from deadletters.exports.letters import LETTER_SUBJECT
from deadletters.exports.shapes import (
    Boolean,
    Choice,
    Dict,
    Field,
    Id,
    Integer,
    List,
    Masked,
    Nested,
    Shape,
    Text,
    Time,
)
from deadletters.groups.queries.group_rows import GroupRow
from deadletters.letters.descriptions import described
from deadletters.models import GroupState, ItemState, RunKind, RunState
from deadletters.recovery.preview import count_expected, count_identical_calls
from deadletters.recovery.waits import Wait, WaitKind

_LETTER_COUNTS = Dict(
    Integer(),
    lambda row: {name: int(row.by_status.get(status, 0)) for name, status in STATUSES.items()},
    help_text="Letter counts by status.",
)

SUBJECT = Shape("Subject", **LETTER_SUBJECT.fields, letters=_LETTER_COUNTS)
GROUP = Shape(
    "Group",
    group_id=Id("group.pk"),
    version=Integer("group.row_version"),
    title=Masked("group.title"),
    message=Masked("group.sample_message"),
    location=Masked("group.location"),
    type=Masked(lambda row: row.types[0]),
    fixed_in_build=Masked("group.fixed_in_generation", null=True),
    ticket=Masked("group.ticket", null=True),
    runbook=Masked("group.runbook", null=True),
    state=Choice(GroupState, "group.state"),
    disposition=Choice(DISPOSITIONS, "group.operator_disposition"),
    owner=Masked("group.owner", null=True),
    muted_until=Time("group.muted_until", null=True),
    first_seen_at=Time(),
    last_seen_at=Time(),
    letters=_LETTER_COUNTS,
    active_run_id=Id(null=True),
)
RUN = Shape(
    "Run",
    run_id=Id(),
    version=Integer("row_version"),
    kind=Choice(RunKind),
    state=Choice(RunState),
    scope=Masked("scope_label"),
    by=Text("actor"),
    comment=Masked("reason"),
    letters=Integer("snapshot_size", null=True, help_text="The letters to send. Null until they are selected."),
    totals=Dict(Integer(), help_text="Item counts by state."),
    warnings=List(Masked(), help_text="The distinct warnings of its letters. Empty after the end."),
    warned_letters=Integer("warned_count", help_text="The letters whose warnings must be acknowledged."),
    stop_reason=Text(),
    stop_message=Masked(),
    pause_reason=Text(help_text="Set while the run has paused itself, and waits to be resumed or stopped."),
    pause_message=Masked(),
    is_by_policy=Boolean(help_text="Policies add its letters, and it tries one a minute until one succeeds."),
    plan=Dict(Field(null=True), help_text="In a policy's run, `canary` is the first window."),
    destination=Masked(help_text="The queue that an operator chose for its letters, if any."),
    group_id=Id(null=True),
    build=Masked("generation", null=True),
    probes=Integer("canary_count", help_text="The canaries sent while waiting for the error to clear."),
    created_at=Time(),
    snapshot_at=Time(null=True),
    starts_at=Time(null=True),
    started_at=Time(null=True),
    finished_at=Time(null=True),
)
RUN_WAIT = Shape(
    "RunWait",
    kind=Choice(WaitKind),
    message=Masked(Wait.describe),
    can_end=Boolean(),
    letters=Integer("count", help_text="The number of letters without an outcome."),
    dead_letter_ids=List(Id(), "letter_ids", help_text="The oldest of those letters."),
    since=Time(),
    until=Time(null=True, help_text="When the wait ends at the latest."),
    due_at=Time(null=True, help_text="When the first letter that is delayed or retrying is due."),
    next_send_at=Time(null=True, help_text="When the next canary or extra letter is sent."),
)
IDENTICAL_CALLS = Shape(
    "IdenticalCalls",
    letters=Integer(help_text="The letters that are the same call as another. See the plan's `duplicates`."),
    calls=Integer(help_text="The different calls among them."),
)
RUN_STATUS = Shape(
    "RunStatus",
    **RUN.fields,
    waiting_for=Nested(RUN_WAIT, null=True),
    identical_calls=Nested(IDENTICAL_CALLS, count_identical_calls, null=True),
    expected_errors=Integer(count_expected, null=True, help_text="While it is ready, the letters with `is_expected`."),
)
RUN_ITEM = Shape(
    "RunItem",
    dead_letter_id=Id(),
    state=Choice(ItemState),
    reason=Text(),
    reason_message=Masked(),
    is_canary=Boolean(),
    stream_id=Id(null=True),
    sent_at=Time(null=True),
    deadline_at=Time(null=True),
    delayed_until=Time(null=True),
    ended_at=Time(null=True),
)


def serialize_group(row: GroupRow) -> dict[str, Any]:
    """Serialize a failure group as a `GROUP` object.

    If the masking rules have changed since the group's title and sample error were stored, both are computed again.
    """
    return GROUP.serialize(row, group=described(row.group))
