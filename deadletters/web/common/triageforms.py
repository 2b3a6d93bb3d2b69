"""What becomes of the triage form of a letter or a group when it is sent."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest
from django.utils.translation import gettext as _

from deadletters.core import users
from deadletters.core.exceptions import StaleChange
from deadletters.letters import services
from deadletters.web.common.forms import Form, changes_of, reason_of, refused_form

Row = TypeVar("Row")


@dataclass(frozen=True, kw_only=True)
class Answer(Generic[Row]):
    """The row as it is now, and what is said of a form that was kept, or the form to be shown again.

    `doubt`: what was kept, and may yet be a mistake.
    """

    row: Row
    status: int = 200
    said: str = ""
    doubt: str = ""
    form: Form | None = None

    @property
    def again(self) -> dict[str, Any]:
        """Return what a page shows of a form that was not kept."""
        return {"form": self.form, "stale": self.status == 409}

    @property
    def kept(self) -> dict[str, Any]:
        """Return what a form says that was kept."""
        return {"form_said": self.said, "form_doubt": self.doubt}

    def tell(self, request: HttpRequest) -> None:
        """Have the next page say it."""
        messages.success(request, self.said)
        if self.doubt:
            messages.warning(request, self.doubt)


def answer(
    request: HttpRequest,
    row: Row,
    fields: Sequence[str],
    *,
    change: Callable[..., services.ChangeSet],
    fresh: Callable[[], Row],
    is_stale: bool = False,
) -> Answer[Row]:
    """Change a row as its form says: 422 with what was typed when it cannot be kept, 409 when somebody was first.

    change: takes user, changes and reason; raises ValidationError and StaleChange. is_stale: it is known already.
    """
    try:
        if is_stale:
            raise StaleChange
        changed = change(user=request.user, changes=changes_of(request, row, fields), reason=reason_of(request))
    except ValidationError as exc:
        return Answer(row=row, status=422, form=refused_form(request, row, fields, wrong=exc))
    except StaleChange:
        row = fresh()
        return Answer(row=row, status=409, form=refused_form(request, row, fields))
    said = _("Saved.") if changed else _("Nothing was different; nothing was changed.")
    return Answer(row=row, said=said, doubt=doubt_of(changed.after.get("owner")))


def doubt_of(owner: str | None) -> str:
    """Say that a new owner is nobody who works here: a team may be one, a misspelt name is not found by its person."""
    if not owner or users.is_assignable(owner):
        return ""
    said = _("No account that may triage is called “%(owner)s”.") % {"owner": owner}
    meant = users.suggest_assignee(owner)
    return f"{said} " + _("Did you mean “%(name)s”?") % {"name": meant} if meant else said
