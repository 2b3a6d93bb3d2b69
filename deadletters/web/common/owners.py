"""Feedback on the owner that a user entered."""

from django.utils.translation import gettext as _

from deadletters.core import users


def get_owner_warning(owner: str | None) -> str:
    """Return a warning if the owner is not a user who can triage. It is not an error, because owners can be teams."""
    if not owner or users.is_assignable(owner):
        return ""
    warning = _("No user with triage permission is named “%(owner)s”.") % {"owner": owner}
    if suggestion := users.suggest_assignee(owner):
        warning += " " + _("Did you mean “%(name)s”?") % {"name": suggestion}
    return warning
