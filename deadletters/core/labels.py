"""Display labels for codes and names. URLs, filters and database rows hold the code, never its label."""

from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop, ngettext

from deadletters.models import FailureGroup
from queues.core.redaction import mask_and_truncate, mask_text
from queues.core.text import escape_controls

_KNOWN = {
    # States of letters, groups, runs and their items
    gettext_noop("open"),
    gettext_noop("recovering"),
    gettext_noop("held"),
    gettext_noop("recovered"),
    gettext_noop("given up"),
    gettext_noop("new"),
    gettext_noop("ongoing"),
    gettext_noop("regressed"),
    gettext_noop("fixed"),
    gettext_noop("fixed in a build"),
    gettext_noop("resolved"),
    gettext_noop("quiet"),
    gettext_noop("freezing"),
    gettext_noop("ready"),
    gettext_noop("running"),
    gettext_noop("paused"),
    gettext_noop("stopped"),
    gettext_noop("finished"),
    gettext_noop("waiting"),
    gettext_noop("sent"),
    gettext_noop("failed again"),
    gettext_noop("failed differently"),
    gettext_noop("skipped"),
    gettext_noop("no answer"),
    # Decisions, and why a letter was left alone
    gettext_noop("none"),
    gettext_noop("retry now"),
    gettext_noop("hold"),
    gettext_noop("give up"),
    gettext_noop("release"),
    gettext_noop("reopen"),
    gettext_noop("assign"),
    gettext_noop("gone"),
    gettext_noop("superseded"),
    gettext_noop("conflict"),
    gettext_noop("unsupported"),
    gettext_noop("broken"),
    gettext_noop("died again"),
    gettext_noop("edited"),
    gettext_noop("decided"),
    # Choices of filters
    gettext_noop("inbox"),
    gettext_noop("outbox"),
    gettext_noop("perspectives"),
    gettext_noop("broker"),
    gettext_noop("other"),
    gettext_noop("person"),
    gettext_noop("schedule"),
    gettext_noop("replay"),
    gettext_noop("yes"),
    # Causes
    gettext_noop("budget spent"),
    gettext_noop("terminal"),
    gettext_noop("delay cap"),
    gettext_noop("worker lost"),
    gettext_noop("no handler"),
    gettext_noop("unreadable"),
    gettext_noop("imported"),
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
    # Actions in the audit
    gettext_noop("recover"),
    gettext_noop("triage"),
    gettext_noop("triage many"),
    gettext_noop("note"),
    gettext_noop("edit"),
    gettext_noop("restore"),
    gettext_noop("purge"),
    gettext_noop("reveal"),
    gettext_noop("export"),
    gettext_noop("download payload"),
    gettext_noop("run prepare"),
    gettext_noop("run start"),
    gettext_noop("run pause"),
    gettext_noop("run resume"),
    gettext_noop("run stop"),
    gettext_noop("run discard"),
    gettext_noop("run now"),
    gettext_noop("stop"),
    gettext_noop("dead letter"),
    gettext_noop("pause"),
    gettext_noop("change pause"),
    gettext_noop("resume"),
    gettext_noop("let stream go"),
    gettext_noop("try destination"),
    gettext_noop("save view"),
    gettext_noop("change view"),
    gettext_noop("remove view"),
    # Fields of forms and filters
    gettext_noop("decision"),
    gettext_noop("field"),
    gettext_noop("fixed in generation"),
    gettext_noop("kind"),
    gettext_noop("letters"),
    gettext_noop("operator disposition"),
    gettext_noop("payload"),
    gettext_noop("quiet until"),
    gettext_noop("quiet until generation"),
    gettext_noop("quiet until count"),
    gettext_noop("source"),
    gettext_noop("state"),
    gettext_noop("until"),
    gettext_noop("value"),
    gettext_noop("verb"),
    gettext_noop("what"),
    gettext_noop("reason"),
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
    gettext_noop("stop percent"),
    gettext_noop("deadline seconds"),
    gettext_noop("deadline minutes"),
    gettext_noop("starts at"),
    gettext_noop("status"),
    gettext_noop("again"),
    gettext_noop("cause"),
    gettext_noop("disposition"),
    gettext_noop("target"),
    gettext_noop("order"),
    gettext_noop("order of these"),
    gettext_noop("grouping"),
    gettext_noop("type"),
    gettext_noop("letter"),
    gettext_noop("group"),
    gettext_noop("run"),
    gettext_noop("message"),
    gettext_noop("stream"),
    # What else an action notes
    gettext_noop("actions"),
    gettext_noop("attempts"),
    gettext_noop("bytes"),
    gettext_noop("deaths"),
    gettext_noop("destination"),
    gettext_noop("died at"),
    gettext_noop("filter"),
    gettext_noop("form"),
    gettext_noop("held by"),
    gettext_noop("message id"),
    gettext_noop("not sent"),
    gettext_noop("outcome"),
    gettext_noop("paused by"),
    gettext_noop("plan"),
    gettext_noop("queue"),
    gettext_noop("recovery status"),
    gettext_noop("restored"),
    gettext_noop("retry at"),
    gettext_noop("scheduled for"),
    gettext_noop("scope"),
    gettext_noop("shared"),
    gettext_noop("stream id"),
    gettext_noop("version"),
    gettext_noop("view"),
}

MAX_NAME = 600
"""Characters shown of a message type, build, subject or similar name."""

_TIME_UNITS = {
    "s": gettext_noop("%(n)s s"),
    "min": gettext_noop("%(n)s min"),
    "h": gettext_noop("%(n)s h"),
    "d": gettext_noop("%(n)s d"),
}


def get_label(name: str) -> str:
    """Return the label for a code such as "lease_expired". Codes from other systems are not translated."""
    label = name.replace("_", " ")
    return _(label) if label in _KNOWN else label


def get_title(name: str) -> str:
    """Return the label for a code, starting with a capital letter."""
    return capfirst(get_label(name.lower()))


def format_time_unit(amount: int | str, unit: str) -> str:
    """Return a duration such as "5 min". `unit` is "s", "min", "h" or "d"."""
    return _(_TIME_UNITS[unit]) % {"n": amount}


def display_name(text: str) -> str:
    """Return a name truncated, with secrets masked and control characters escaped.

    A name that is only whitespace is quoted, so that a link to it stays visible.
    """
    name = escape_controls(mask_and_truncate(text, MAX_NAME))
    return f'"{name}"' if text.isspace() else name


def group_title(group: FailureGroup) -> str:
    """Return a group's masked title, falling back to its sample error line."""
    return mask_text(group.title or group.sample_line or "") or _("Error without a message")


def letter_count(count: int) -> str:
    """Return a count with its noun, such as "1,200 letters"."""
    return ngettext("%(count)s letter", "%(count)s letters", count) % {"count": f"{count:,}"}
