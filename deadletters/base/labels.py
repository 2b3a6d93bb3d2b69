"""Display labels for codes and names.

A code is an identifier such as "given_up". URLs, filters and database rows hold the code, never its label.

If a code is the value of a model choice, such as a `RunState`, `get_label()` returns the label of that choice. For any
other code, it uses the word in `_RENAMED`, or else replaces underscores with spaces. That label is translated if
`_OTHER_CODES` lists it.
"""

import re
from collections.abc import Mapping

from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, gettext_noop, ngettext

from deadletters.common.text import escape_controls
from deadletters.models import GroupState, ItemState, RecoveryOutcome, RunKind, RunState
from queues.masking.text import mask_and_truncate
from queues.models import Source

_CHOICE_LABELS = {
    choice.value: choice.label
    for choices in (GroupState, RunState, RunKind, ItemState, RecoveryOutcome)
    for choice in choices
}

# The specific failure reasons that sources such as Celery and RabbitMQ report.
_SOURCE_REASON_LABELS = {
    "terminal": gettext_lazy("Permanent failure"),
    "runs_once": gettext_lazy("Handler may run only once"),
    "task_rejected": gettext_lazy("Task rejected"),
    "retry_expired": gettext_lazy("Retry expired"),
    "max_retries_exceeded": gettext_lazy("Max retries exceeded"),
    "failed_after_retries": gettext_lazy("Failed after retries"),
    "task_raised": gettext_lazy("Task raised an exception"),
    "soft_time_limit_exceeded": gettext_lazy("Soft time limit exceeded"),
    "time_limit_exceeded": gettext_lazy("Time limit exceeded"),
    "worker_lost": gettext_lazy("Worker lost (pool process)"),
    "task_interrupted": gettext_lazy("Task interrupted"),
    "worker_died": gettext_lazy("Worker crashed"),
    "crash_loop": gettext_lazy("Worker crash loop"),
    "unregistered_task": gettext_lazy("Unregistered task"),
    "error_logged": gettext_lazy("Task logged an error"),
    "exception_logged": gettext_lazy("Task logged an exception"),
    "failure_reported": gettext_lazy("Task reported a failure"),
    "recovery_logged_error": gettext_lazy("Recovery logged an error"),
    "task_ignored": gettext_lazy("Task ignored"),
    "task_revoked": gettext_lazy("Task revoked"),
    "invalid_message": gettext_lazy("Invalid message"),
    "rejected": gettext_lazy("Rejected by a consumer"),
    "expired": gettext_lazy("Expired"),
    "maxlen": gettext_lazy("Queue length limit exceeded"),
    "delivery_limit": gettext_lazy("Delivery limit reached"),
    "max_receives_exceeded": gettext_lazy("Maximum receives exceeded"),
    "dead_letter_queue": gettext_lazy("Moved to a dead-letter queue"),
}

# Codes that are not model choices, spelled with spaces. They are listed here so that makemessages finds them.
_OTHER_CODES = {
    # Statuses in filters
    gettext_noop("open"),
    gettext_noop("recovering"),
    gettext_noop("held"),
    gettext_noop("given up"),
    gettext_noop("redelivered"),
    gettext_noop("muted"),
    # Actions that an operator can request, and reasons for skipping a letter
    gettext_noop("none"),
    gettext_noop("recover"),
    gettext_noop("hold"),
    gettext_noop("give up"),
    gettext_noop("release"),
    gettext_noop("reopen"),
    gettext_noop("reopen recovered"),
    gettext_noop("assign"),
    gettext_noop("gone"),
    gettext_noop("conflict"),
    gettext_noop("unsupported"),
    gettext_noop("broken"),
    gettext_noop("edited"),
    gettext_noop("decided"),
    # Other filter values
    gettext_noop("inbox"),
    gettext_noop("outbox"),
    gettext_noop("perspectives"),
    gettext_noop("broker"),
    gettext_noop("other"),
    # Causes
    gettext_noop("attempts exhausted"),
    gettext_noop("terminal"),
    gettext_noop("delay cap"),
    gettext_noop("worker lost"),
    gettext_noop("unknown task"),
    gettext_noop("unreadable"),
    gettext_noop("imported"),
    gettext_noop("expired"),
    gettext_noop("operator"),
    # Failure reasons
    gettext_noop("transport not ready"),
    gettext_noop("transport exception"),
    gettext_noop("serialization error"),
    gettext_noop("validation error"),
    gettext_noop("max attempts exceeded"),
    gettext_noop("lease expired"),
    gettext_noop("event storage failure"),
    gettext_noop("throttled"),
    gettext_noop("security context establishment failure"),
    gettext_noop("empty stream id"),
    gettext_noop("message body too large"),
    gettext_noop("body claim provider unknown"),
    gettext_noop("body claim integrity failure"),
    gettext_noop("composite inner event limit exceeded"),
    gettext_noop("composite expansion failure"),
    gettext_noop("broker dead letter"),
    gettext_noop("poison redelivery loop"),
    gettext_noop("unknown"),
    # Field names
    gettext_noop("action"),
    gettext_noop("note"),
    gettext_noop("field"),
    gettext_noop("fixed in generation"),
    gettext_noop("kind"),
    gettext_noop("letters"),
    gettext_noop("operator disposition"),
    gettext_noop("payload"),
    gettext_noop("muted until"),
    gettext_noop("source"),
    gettext_noop("state"),
    gettext_noop("until"),
    gettext_noop("value"),
    gettext_noop("comment"),
    gettext_noop("blocked by"),
    gettext_noop("owner"),
    gettext_noop("ticket"),
    gettext_noop("runbook"),
    gettext_noop("count"),
    gettext_noop("canary"),
    gettext_noop("ramp"),
    gettext_noop("rate"),
    gettext_noop("in flight"),
    gettext_noop("stop failures"),
    gettext_noop("stop share"),
    gettext_noop("deadline seconds"),
    gettext_noop("starts at"),
    gettext_noop("status"),
    gettext_noop("cause"),
    gettext_noop("type"),
    gettext_noop("group"),
    # Keys in audit entries
    gettext_noop("actions"),
    gettext_noop("attempts"),
    gettext_noop("bytes"),
    gettext_noop("dead lettered at"),
    gettext_noop("times dead lettered"),
    gettext_noop("destination"),
    gettext_noop("error class"),
    gettext_noop("error code"),
    gettext_noop("failure reason"),
    gettext_noop("filter"),
    gettext_noop("format"),
    gettext_noop("groups"),
    gettext_noop("id"),
    gettext_noop("is default"),
    gettext_noop("message id"),
    gettext_noop("name"),
    gettext_noop("not sent"),
    gettext_noop("note id"),
    gettext_noop("operations"),
    gettext_noop("outcome"),
    gettext_noop("paused by"),
    gettext_noop("plan"),
    gettext_noop("position"),
    gettext_noop("queue"),
    gettext_noop("recovery status"),
    gettext_noop("restored"),
    gettext_noop("retry at"),
    gettext_noop("scheduled for"),
    gettext_noop("scope"),
    gettext_noop("selected"),
    gettext_noop("shared"),
    gettext_noop("stream id"),
    gettext_noop("subject type"),
    gettext_noop("expression"),
    gettext_noop("message type"),
    gettext_noop("version"),
    gettext_noop("view"),
}

# Codes for which the dashboard uses a different word than the stored name.
_RENAMED = {"reason": "comment", "held_by": "blocked by", "no_handler": "unknown task", "retry_now": "recover"}

MAX_NAME = 600
"""Characters shown of a message type, build, subject or similar name."""

_TIME_UNITS = {
    "s": gettext_noop("%(n)s s"),
    "min": gettext_noop("%(n)s min"),
    "h": gettext_noop("%(n)s h"),
    "d": gettext_noop("%(n)s d"),
}


def get_label(name: str) -> str:
    """Return the lower-case label for a code such as "lease_expired". Codes from other systems are not translated."""
    if name in _CHOICE_LABELS:
        return str(_CHOICE_LABELS[name]).lower()
    label = _RENAMED.get(name, name.replace("_", " "))
    return _(label) if label in _OTHER_CODES else label


def get_title(name: str) -> str:
    """Return the label for a code, starting with a capital letter."""
    return capfirst(get_label(name.lower()))


def get_reason_title(name: str) -> str:
    """Return the capitalized label of a failure reason, such as "Permanent failure" for "terminal"."""
    return str(_SOURCE_REASON_LABELS.get(name) or get_title(name))


def format_time_unit(amount: int | str, unit: str) -> str:
    """Return a duration such as "5 min". `unit` is "s", "min", "h" or "d"."""
    return _(_TIME_UNITS[unit]) % {"n": amount}


def display_name(text: str) -> str:
    """Make a name, such as a message type, safe to show: mask secrets, truncate it and escape control characters.

    A name that is only whitespace is quoted, so that a link to it stays visible.
    """
    name = escape_controls(mask_and_truncate(str(text), MAX_NAME))  # A label may be a lazy translation.
    return f'"{name}"' if text.isspace() else name


def letter_count(count: int) -> str:
    """Return a count with its noun, such as "1,200 letters"."""
    return ngettext("%(count)s letter", "%(count)s letters", count) % {"count": f"{count:,}"}


_SOURCE_LABELS: Mapping[str, object] = {
    Source.INBOX: gettext_lazy("Inbox"),
    Source.OUTBOX: gettext_lazy("Outbox"),
    Source.PERSPECTIVE: gettext_lazy("Perspectives"),
    Source.BROKER: gettext_lazy("Broker"),
}


def source_label(source: str) -> str:
    """Return the display name of a built-in source, such as "Inbox" for "wh_inbox". Other sources keep their name."""
    return str(_SOURCE_LABELS[source]) if source in _SOURCE_LABELS else source


def short_build(build: str) -> str:
    """Return the name of a build for display. A commit's hash is shortened to seven characters."""
    return build[:7] if re.fullmatch(r"(?=.*[a-f])[0-9a-f]{8,64}", build) else display_name(build)
