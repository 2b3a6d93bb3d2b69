"""Record what a merge has changed, so that an unmerge can take back that and nothing else.

The `snapshot` of a merged group's `GroupAlias` has these keys:

- `group`: The merged group, in the format of Django's JSON serializer.
- `fingerprints`, `notes`, `aliases`: The rows that moved from it to the target.
- `changes`: The target's values before and after the merge, as `{fact: [before, after]}`. A *fact* is a set of fields
  that change together. A snapshot may lack this key.
- `inherited`: The `TEXT_FIELDS` that the target took from the merged group. Their values are only in `group`, where an
  erasure looks for them.

A fact whose value differs from the one that the merge left has been changed by an operator, and is not taken back.
"""

import json
from collections.abc import Sequence
from copy import copy
from datetime import UTC, datetime
from typing import Any

from django.core import serializers
from django.core.serializers.json import DjangoJSONEncoder
from django.utils import timezone

from deadletters.groups import regrouping
from deadletters.models import FailureGroup, GroupAlias, GroupState

TEXT_FIELDS = ("owner", "ticket", "runbook")
_FACTS = {
    "mute": ("muted_until", "muted_sources"),
    "state": ("state", "state_at"),
    "first_seen": ("first_seen_at",),
    **{name: (name,) for name in TEXT_FIELDS},
}


class _ExactEncoder(DjangoJSONEncoder):
    """Keeps the microseconds of a time, which Django's encoder cuts to milliseconds."""

    def default(self, o: object) -> object:
        return o.astimezone(UTC).isoformat() if isinstance(o, datetime) else super().default(o)


class Snapshot:
    """The snapshot of `alias`, with an unsaved instance of the merged group as `group`."""

    def __init__(self, alias: GroupAlias) -> None:
        self.alias = alias
        self.data: dict[str, Any] = alias.snapshot or {}
        deserialized: Any = serializers.deserialize("json", self.data["group"], ignorenonexistent=True)
        self.group: FailureGroup = next(deserialized).object

    @classmethod
    def take(cls, merged: FailureGroup, target: FailureGroup, merged_by: str) -> Snapshot:
        """Return the unsaved snapshot for merging `merged` into `target`."""
        data = {
            "group": _serialize(merged),
            "fingerprints": list(merged.fingerprints.values_list("fingerprint", "version")),
            "notes": list(merged.notes.values_list("pk", flat=True)),
            "aliases": [str(alias_id) for alias_id in merged.aliases.values_list("pk", flat=True)],
        }
        return cls(GroupAlias(alias=merged.pk, group=target, merged_by=merged_by, snapshot=data))

    def save(self) -> None:
        self.data["group"] = _serialize(self.group)
        self.alias.save()

    def contains(self, other: Snapshot) -> bool:
        """Return True if the group of `other` had been merged into this group before this merge."""
        # A snapshot of version 0.8.0 can still list a group that has since been unmerged and merged again.
        return str(other.alias.pk) in self.data["aliases"] and other.alias.merged_at <= self.alias.merged_at

    def apply(self, target: FailureGroup, facts: Sequence[str] = tuple(_FACTS)) -> None:
        """Combine these facts of the merged group with those of `target`, and record the changes. Saves nothing."""
        combined = copy(target)
        regrouping.combine_triage(self.group, combined)
        combined.first_seen_at = min(target.first_seen_at, self.group.first_seen_at)
        if target.is_closed and not self.group.is_closed:
            combined.state, combined.state_at = GroupState.ONGOING, timezone.now()
        changes = self.data.setdefault("changes", {})
        inherited = self.data.setdefault("inherited", {})
        for fact in facts:
            before, after = _read(target, fact), _read(combined, fact)
            if fact in TEXT_FIELDS:
                inherited[fact] = bool(getattr(combined, fact)) and before != after
            else:
                changes[fact] = [before, after]
            _write(target, fact, after)

    def revert(self, target: FailureGroup, fact: str) -> bool:
        """Give `target` the value that a fact had before this merge. Return False if an operator has changed it."""
        current = _read(target, fact)
        if fact in TEXT_FIELDS:
            is_inherited = self.data.get("inherited", {}).get(fact)
            before, after = ([None], _read(self.group, fact)) if is_inherited else (current, current)
        else:
            before, after = self.data.get("changes", {}).get(fact, (current, current))
        if current == after:
            _write(target, fact, before)
        return bool(current == after)


def lock_snapshots(group: FailureGroup) -> list[Snapshot]:
    """Lock and return the snapshots of the groups that users have merged into `group`, oldest merge first.

    Without the lock, saving a snapshot could write back a text that an erasure has just redacted.
    """
    aliases = group.aliases.filter(snapshot__isnull=False).select_for_update()
    return [Snapshot(alias) for alias in aliases.order_by("merged_at")]


def subtract(target: FailureGroup, removed: Snapshot, snapshots: Sequence[Snapshot]) -> set[str]:
    """Give `target` the facts that it would have without the merge `removed`, and update the other snapshots.

    The merges are reverted from the newest back to `removed`, and the others are then applied again. For example, if
    `target` took its owner from `removed`, it now takes the owner of a group that was merged later.

    Args:
        target: The combined group, which is not saved.
        removed: One of `snapshots`.
        snapshots: All the merges that `target` contains, oldest first.

    Returns:
        The facts that an operator has changed since the merge.
    """
    direct = [each for each in snapshots if not any(other.contains(each) for other in snapshots)]
    first = next(each for each in direct if each is removed or each.contains(removed))
    later = direct[direct.index(first) + 1 :]

    changed = set()
    for fact in _FACTS:
        reverted = copy(target)
        if all(each.revert(reverted, fact) for each in reversed([first, *later])):
            _write(target, fact, _read(reverted, fact))
        else:
            changed.add(fact)
    reverted_facts = [fact for fact in _FACTS if fact not in changed]

    if first is not removed:
        changed |= subtract(first.group, removed, [each for each in snapshots if first.contains(each)])
        for key in ("fingerprints", "notes", "aliases"):
            gone = [*removed.data[key], str(removed.alias.pk)]
            first.data[key] = [value for value in first.data[key] if value not in gone]
        later.insert(0, first)
    for snapshot in later:
        snapshot.apply(target, reverted_facts)
        snapshot.save()
    return changed


def _serialize(group: FailureGroup) -> str:
    return str(serializers.serialize("json", [group], cls=_ExactEncoder))


def _read(group: FailureGroup, fact: str) -> list[object]:
    """Return the values of a fact's fields, as they are stored in a snapshot."""
    return list(json.loads(json.dumps([getattr(group, name) for name in _FACTS[fact]], cls=_ExactEncoder)))


def _write(group: FailureGroup, fact: str, values: Sequence[object]) -> None:
    for name, value in zip(_FACTS[fact], values, strict=True):
        setattr(
            group, name, datetime.fromisoformat(str(value)) if value and name.endswith(("_at", "_until")) else value
        )
