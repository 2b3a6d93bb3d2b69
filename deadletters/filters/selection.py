"""What a recovery run is asked to bring back."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.filters import LetterFilter

MAX_PICKED = 1_000
"""Letters that a scope may name one by one."""


@dataclass(frozen=True, kw_only=True)
class Letters:
    """These letters, each once; raises ValidationError for none and for more than MAX_PICKED."""

    ids: Sequence[UUID]

    def __post_init__(self) -> None:
        if not self.ids:
            raise ValidationError(_("No letter is picked."), code="invalid_selection")
        if len(self.ids) > MAX_PICKED:
            raise ValidationError(
                _("At most %(most)s letters can be picked one by one; these are %(n)s.")
                % {"most": f"{MAX_PICKED:,}", "n": f"{len(self.ids):,}"},
                code="invalid_selection",
            )

    def as_json(self) -> dict[str, Any]:
        return {"letters": [str(each) for each in dict.fromkeys(self.ids)]}

    def words(self) -> str:
        count = len(set(self.ids))
        return ngettext("%(n)s picked letter", "%(n)s picked letters", count) % {"n": f"{count:,}"}


@dataclass(frozen=True, kw_only=True)
class Matching:
    """All letters that match a filter and are not recovered, unless it asks for those."""

    filters: LetterFilter

    def as_json(self) -> dict[str, Any]:
        return {"filter": dict(self.filters.parts())}

    def words(self) -> str:
        return self.filters.words()


@dataclass(frozen=True, kw_only=True)
class Replay:
    """The letters of a group that may run once on a build which is new."""

    group_id: UUID
    build: str

    def as_json(self) -> dict[str, Any]:
        return {"replay": {"group": str(self.group_id), "build": self.build}}

    def words(self) -> str:
        return _("Replay of group %(group_id)s on build %(build)s") % {"group_id": self.group_id, "build": self.build}


Scope = Letters | Matching | Replay


def scope_of(values: Mapping[str, Any]) -> Scope:
    """Read what `as_json` wrote; raises ValidationError, and BadFilter for a filter that is not understood any more."""
    match values:
        case {"letters": [*ids]}:
            return Letters(ids=[_id(each) for each in ids])
        case {"filter": {**parameters}}:
            return Matching(filters=LetterFilter.parse({str(name): str(value) for name, value in parameters.items()}))
        case {"replay": {"group": group, "build": build}}:
            return Replay(group_id=_id(group), build=str(build))
    raise ValidationError(_("This is no scope of a run."), code="invalid_selection")


def fingerprint_in(values: Mapping[str, Any]) -> str:
    """Return the fingerprint that a scope's filter names; empty for any other scope."""
    match values:
        case {"filter": {"fingerprint": str(fingerprint)}}:
            return fingerprint
    return ""


def _id(value: object) -> UUID:
    try:
        return UUID(str(value))
    except ValueError:
        raise ValidationError(_("This is no scope of a run: an id is none."), code="invalid_selection") from None
