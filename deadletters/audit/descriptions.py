"""What people did, in words."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop, ngettext

from deadletters.core.labels import get_label, get_title
from deadletters.core.stored import retold
from deadletters.models import Disposition, GroupState, OperatorAction, RecoveryStatus
from deadletters.parsing.masked_json import dump_json
from queues.core.redaction import MASK, is_secret, mask
from queues.core.text import truncate

_NAMES = {
    "operator_disposition": gettext_noop("decision"),
    "fixed_in_generation": gettext_noop("fixed in build"),
    "muted_until_generation": gettext_noop("quiet until build"),
    "muted_until_count": gettext_noop("quiet until letters"),
}

MAX_VALUE = 300
"""Characters of one value, before or after."""


@dataclass(frozen=True, kw_only=True)
class Change:
    """One value that an action changed or names, masked; None on a side that has none."""

    name: str
    before: str | None
    after: str | None


def changes_of(action: OperatorAction) -> Sequence[Change]:
    """Return what an action changed, value by value; a note stands with what it is on."""
    if action.action == "note":
        return []
    before, after = _changes(action.before), _changes(action.after)
    return [
        Change(name=_name(key), before=_value(key, before), after=_value(key, after))
        for key in dict.fromkeys([*before, *after])
    ]


def _value(key: str, values: Mapping[str, Any]) -> str | None:
    if key not in values:
        return None
    value = MASK if is_secret(key) else mask(values[key])
    return truncate(dump_json(value), MAX_VALUE) if isinstance(value, dict | list) else _shown(key, value)


def describe(action: OperatorAction) -> str:
    """Say an action in a line, such as "Changed owner: olga → vera, state: new → ongoing"."""
    before, after = _changes(action.before), _changes(action.after)
    if action.action == "recover" and after.get("outcome") == "sent":
        return _("Sent it back to its queue")
    if action.action == "recover":
        return _("Tried to recover: %(outcome)s") % {"outcome": _shown("", after.get("outcome", ""))}
    if action.action == "triage" and after:
        changes = (f"{_name(key)}: {_shown(key, before.get(key))} → {_shown(key, after[key])}" for key in after)
        return _("Changed %(changes)s") % {"changes": ", ".join(changes)}
    if action.action == "triage_many":
        asked = _shown("", after.get("verb", ""))
        said = _("Triaged at once (%(verb)s)") % {"verb": asked} + _letters(after.get("letters"))
        return f"{said}: {retold(str(after.get('scope', '')))}"
    if action.action in ("edit", "restore"):
        return _of_payload(action.action, before, after)
    found = (
        _of_queues(action.action, before, after)
        or _of_runs(action.action, after)
        or _of_reading(action.action, after)
        or _of_views(action.action, before, after)
    )
    return found or get_title(action.action)


def _of_payload(action: str, before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    versions = {"old": before.get("version"), "new": after.get("version"), "restored": after.get("restored")}
    if action == "restore":
        return _("Restored version %(restored)s of the payload: version %(old)s → %(new)s") % versions
    return _("Edited the payload: version %(old)s → %(new)s") % versions


def _of_queues(action: str, before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Say what was done to a live message, a stream, a pause or a destination; empty for anything else."""
    outcome = after.get("outcome", "")
    paused = _paused(after or before)
    return {
        "run_now": _("Ran it now") if outcome == "due" else _("Woke its drainers; it was due"),
        "stop": _("Stopped it, and undid its run") if outcome == "revoked" else _("Stopped it"),
        "dead_letter": _("Dead-lettered it"),
        "let_stream_go": _("Let its stream go on"),
        "pause": _("Paused %(paused)s") % {"paused": paused},
        "change_pause": _("Changed the pause of %(paused)s") % {"paused": paused},
        "resume": _("Resumed %(paused)s") % {"paused": paused},
        "purge": _("Purged it"),
        "try_destination": _("Had %(destination)s tried") % {"destination": after.get("destination", "")},
    }.get(action, "")


def _paused(values: Mapping[str, Any]) -> str:
    parts = (values.get("source"), get_label(str(values.get("kind") or "")), values.get("value"))
    return " ".join(str(part) for part in parts if part)


def _of_runs(action: str, after: Mapping[str, Any]) -> str:
    """Say what was done to a recovery run; empty for anything else."""
    not_sent = _some(after.get("not_sent"), lambda n: ngettext("%(n)s not sent", "%(n)s not sent", n))
    return {
        "run_prepare": _("Prepared it"),
        "run_start": _started(after),
        "run_pause": _("Paused it"),
        "run_resume": _("Resumed it"),
        "run_stop": _("Stopped it") + not_sent,
    }.get(action, "")


def _started(after: Mapping[str, Any]) -> str:
    letters, to_skip, canary = after.get("letters"), after.get("to_skip", 0), _changes(after.get("plan")).get("canary")
    if isinstance(canary, int) and isinstance(letters, int) and isinstance(to_skip, int):
        canary = min(canary, letters - to_skip)
    skipped = _some(to_skip, lambda n: ngettext("%(n)s to be skipped", "%(n)s to be skipped", n))
    first = _some(canary, lambda n: ngettext("%(n)s first", "%(n)s first", n))
    return _("Started it") + _letters(letters) + skipped + first


def _of_reading(action: str, after: Mapping[str, Any]) -> str:
    """Say what was read that not everybody sees, or taken away; empty for anything else."""
    exported = _("Exported %(what)s as %(form)s") if after.get("filter") else _("Exported it as %(form)s")
    size = _some(after.get("bytes"), lambda n: ngettext("%(n)s byte", "%(n)s bytes", n))
    return {
        "export": exported % {"what": retold(str(after.get("filter"))), "form": after.get("form", "")},
        "download_payload": _("Downloaded the payload, unmasked") + size,
        "reveal": _("Revealed %(field)s") % {"field": retold(str(after.get("field", "")))},
        "note": _("Wrote a note"),
    }.get(action, "")


def _of_views(action: str, before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Say what was done to a saved view; empty for anything else."""
    name = str((after or before).get("view", ""))
    is_shared, was_shared = after.get("shared"), before.get("shared")
    changed = _("Shared the view “%(name)s”") if is_shared and not was_shared else _("Changed the view “%(name)s”")
    return {
        "save_view": _("Saved the view “%(name)s”, for everybody") if is_shared else _("Saved the view “%(name)s”"),
        "change_view": _("Unshared the view “%(name)s”") if was_shared and not is_shared else changed,
        "remove_view": _("Removed the view “%(name)s”"),
    }.get(action, "") % {"name": name}


def _letters(number: Any) -> str:
    return _some(number, lambda n: ngettext("%(n)s letter", "%(n)s letters", n))


def _some(number: Any, phrase: Callable[[int], str]) -> str:
    return ", " + phrase(number) % {"n": f"{number:,}"} if isinstance(number, int) and number else ""


def _changes(values: Any) -> Mapping[str, Any]:
    return values if isinstance(values, Mapping) else {}


def _name(key: str) -> str:
    return _(_NAMES[key]) if key in _NAMES else get_label(key)


def _shown(key: str, value: Any) -> str:
    if value is None or value == "":
        return "–"
    if key == "operator_disposition" and value in Disposition.values:
        return str(Disposition(value).label).lower()
    if key == "recovery_status" and value in RecoveryStatus.values:
        return str(RecoveryStatus(value).label).lower()
    if key == "state" and value in GroupState.values:
        return str(GroupState(value).label).lower()
    if key == "muted_until":
        return f"{str(value)[:16].replace('T', ' ')} UTC"
    return get_label(str(value)[:100]) if not key else str(value)[:100]
