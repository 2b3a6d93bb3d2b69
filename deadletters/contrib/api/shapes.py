"""The JSON objects that only the API returns. `exports` has the objects shared with exports and commands.

A `Shape` (see `exports.shapes`) works like a read-only serializer, and also describes its object in the OpenAPI schema.
A field takes its value from the instance that is serialized:

    name=Text()                        # instance.name
    version=Integer("row_version")     # instance.row_version. The path may contain dots.
    task=Masked(itemgetter(0))         # instance[0], with secrets hidden
    results=List(Nested(row), "rows")  # instance.rows, with each item in the shape `row`
"""

from operator import itemgetter

from django import forms

from deadletters.connectors.importing.storage import ImportOutcome
from deadletters.contrib.api.bodies import get_field_name
from deadletters.exports import audit, letters, pauses, records
from deadletters.exports.released import RELEASED
from deadletters.exports.shapes import Boolean, Choice, Field, Id, Integer, List, Masked, Nested, Shape, Text, Time
from deadletters.letters.forms import LetterTriageForm
from deadletters.letters.queries.detail import get_call_choices
from deadletters.letters.queries.omissions import Omission

# The shape field for each class of form field. The first match wins, and `object` is the fallback.
_FIELD_CLASSES = {forms.DateTimeField: Time, forms.IntegerField: Integer, forms.BooleanField: Boolean, object: Masked}


def get_triage_shape() -> Shape:
    """Return the shape of the extra fields that the API adds to a letter's export format.

    These are the letter's version, its group, and any editable field (see `LetterTriageForm`) that the export lacks. A
    client can therefore read every value that it can change.
    """
    fields = {
        "version": Integer("row_version"),
        "group_id": Id(null=True, help_text="Null until a worker has grouped the letter."),
    }
    for column, form_field in LetterTriageForm.base_fields.items():
        name = get_field_name(column)
        if name not in letters.LETTER.fields:
            field_class = next(
                shape_class for form_class, shape_class in _FIELD_CLASSES.items() if isinstance(form_field, form_class)
            )
            fields[name] = field_class(column, null=True)
    return Shape("Triage", **fields)


def _paginate(row: Shape, **fields: Field) -> Shape:
    """Return the shape of a `CursorPage` whose items have the shape `row`. `fields` are added to the page."""
    return Shape(
        f"{row.name}Page",
        results=List(Nested(row), "rows"),
        next=Text(
            lambda page: str(page.next) if page.next else None,
            null=True,
            help_text="The `after` parameter for the next page, or null on the last page.",
        ),
        truncated=Boolean(
            # The query stopped at its scan limit, or it used a search index that is not yet up to date.
            lambda page: page.truncated or page.is_indexing,
            help_text="Only part of the records was searched, so matches may be missing.",
        ),
        **fields,
    )


# Another Celery task that the failed task can start. It is stored as a `[task, queue]` pair.
_LINKED_TASK = Shape("LinkedTask", task=Masked(itemgetter(0), help_text="`*` if unknown."), queue=Masked(itemgetter(1)))
# If a task's parameters have changed, a recovery can pass the old arguments by name or by position. This shows both
# calls. `fits_by_name` is true if the worker would accept the call by name.
_CALL_CHOICE = Shape("CallChoice", by_name=Text(), by_position=Text(), fits_by_name=Boolean())
# What to know before recovering a letter. `letter.origin` is a JSON object with facts that the import has recorded.
LETTER_RISKS = Shape(
    "LetterRisks",
    notices=List(Text(), help_text="Risks of recovering the letter now, which need no acknowledgement."),
    new_route=Masked(null=True, help_text="The queue to which the task is now routed, if that has changed."),
    call_choices=List(
        Nested(_CALL_CHOICE),
        get_call_choices,
        help_text="Set if the task's parameters have changed so that an argument would move.",
    ),
    linked_tasks=List(Nested(_LINKED_TASK), lambda letter: (letter.origin or {}).get("linked_tasks", [])),
    # "is_unchecked" means that the import could not read a Celery task's arguments, as in a pickled body.
    has_unreadable_body=Boolean(lambda letter: "is_unchecked" in (letter.origin or {})),
)
LETTER = Shape("Letter", **letters.LETTER.fields, **get_triage_shape().fields, **LETTER_RISKS.fields)
_RISK = Shape(
    "Risk",
    key=Text(),
    title=Text(),
    description=Text(),
    letters=Integer("count", null=True, help_text="Null if the check failed."),
    names=List(Masked(), help_text="The tasks, queues, fingerprints or messages that the description refers to."),
)
RUN_PREVIEW = Shape(
    "RunPreview",
    risks=List(Nested(_RISK)),
    call_choices=List(Nested(_CALL_CHOICE), help_text="Examples of the calls in which an argument would move."),
    order=Text(
        lambda preview: preview.order.describe() if preview.order else "", help_text="Whether the order is kept."
    ),
    # The numbers of letters that the run would skip, by reason. `in_flight` means that the task may still be running.
    unsendable=Nested(Shape("Unsendable", held=Integer(), changed=Integer(), in_flight=Integer()), null=True),
    scan_limit=Integer(null=True, help_text="Set if only this many letters were checked."),
)
OUTCOME = Shape("Outcome", dead_letter_id=Id(), outcome=Text())
# Actions such as holding a group or stopping a run also try to cancel the recoveries that are under way.
CANCELLATION = Shape(
    "Cancellation",
    withdrawn=Integer(lambda result: len(result.withdrawn), help_text="Recoveries that were taken from their queues."),
    too_late=Integer(lambda result: len(result.too_late), help_text="Cancelled recoveries that may still run."),
    has_more=Boolean(help_text="More recoveries remain. Stop a run again; a group's hold continues by itself."),
)
TRIAGE_OUTCOME = Shape(
    "TriageOutcome",
    **OUTCOME.fields,
    **CANCELLATION.fields,
    released=Nested(RELEASED, null=True, help_text="The queued messages that run because the letter was given up."),
)
TRIAGED_GROUP = Shape("TriagedGroup", **records.GROUP.fields, **CANCELLATION.fields)
STOPPED_RUN = Shape("StoppedRun", **records.RUN_STATUS.fields, **CANCELLATION.fields)
REPORT_OUTCOME = Shape(
    "ReportOutcome", dead_letter_id=Id(), outcome=Choice({outcome.value: outcome for outcome in ImportOutcome})
)

# A task that has logged an error but returned normally, so that it has no dead letter.
_LOGGING_TASK = Shape("LoggingTask", task=Masked(), returns=Integer(), last_reported_at=Time())
_LOGGED_ERRORS = Shape(
    "LoggedErrors",
    tasks=List(Nested(_LOGGING_TASK)),
    more_tasks=Integer(),
    # Two lines of configuration to copy. They set the workers' option `logged_errors` for the listed tasks: `opt_in` to
    # "all", and `opt_out` to "none".
    opt_in=Text("opt_in_line.text"),
    opt_out=Text("opt_out_line.text"),
)
_SOURCE = Shape(
    "Source",
    name=Text(),
    health=Text(),
    # The number of live workers that do not report how often their tasks succeed and fail.
    workers_without_counts=Integer(lambda row: row.summary and row.summary.without_counts, null=True),
    # `row.logged_errors` is a `Section`, which has an `error` instead of a `value` if its query has failed.
    logged_errors=Nested(_LOGGED_ERRORS, "logged_errors.value", null=True),
    truncated=Boolean(lambda row: bool(row.logged_errors.error), help_text="`logged_errors` could not be loaded."),
)
SOURCE_LIST = Shape("SourceList", results=List(Nested(_SOURCE)))
PAUSE_LIST = Shape("PauseList", results=List(Nested(pauses.PAUSE)), truncated=Boolean())

LETTER_PAGE = _paginate(
    Shape("LetterRow", **letters.LETTER_ROW.fields, version=Integer("row_version")),
    skipped=List(Choice(Omission), "skipped_messages", help_text="Why `truncated` is true."),
)
NOTE_PAGE = _paginate(letters.NOTE)
GROUP_PAGE = _paginate(records.GROUP)
SUBJECT_PAGE = _paginate(records.SUBJECT)
RUN_PAGE = _paginate(records.RUN)
RUN_ITEM_PAGE = _paginate(records.RUN_ITEM)
AUDIT_PAGE = _paginate(audit.AUDIT_ENTRY)
