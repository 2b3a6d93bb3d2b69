"""Work out the sources, such as services and queues, for which a user has a permission.

A permission normally applies to every source. A `SourceLimit` restricts the permissions of one auth group to some
sources. For each permission of a user, there are two cases:

- The user has the permission directly, or through a group without a limit. It applies to every source.
- The user has the permission only through groups with a limit. It is then *limited* to the sources of those groups.

Viewing is never limited. If one permission includes another (`IMPLIED_BY`), each contributes its own sources.

Services enforce the limits with `audit.log.authorize()`, and pages call `get_allowed_sources()` before they offer an
action.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from django.contrib.auth import get_backends
from django.contrib.auth.models import AbstractBaseUser, AnonymousUser
from django.core.exceptions import PermissionDenied
from django.db import DatabaseError, transaction
from django.db.models import Q, QuerySet
from django.utils.translation import gettext as _

from deadletters.base.permissions import IMPLIED_BY, VIEW, VIEW_QUEUES
from deadletters.models import DeadLetter, SourceLimit
from queues.core.sources import BROKER, INBOX, SHORT_NAMES
from queues.masking.text import mask_and_truncate
from queues.upgrading import is_caused_by_upgrade

MAX_LISTED_SOURCES = 10
SAMPLE_SIZE = 100
"""How many letters of each queryset `explain_selection_refusal()` reads to find the source names for its message."""


@dataclass(frozen=True)
class AllowedSources:
    """The sources on which a user may act, as values of `DeadLetter.source_table`.

    `names` is None if every source is allowed, including future ones. An instance is falsy if no source is allowed.
    """

    names: frozenset[str] | None

    def __bool__(self) -> bool:
        return self.names is None or bool(self.names)

    def __contains__(self, source: str) -> bool:
        return self.names is None or source in self.names

    @property
    def is_all(self) -> bool:
        return self.names is None

    def covers(self, sources: Iterable[str] | None) -> bool:
        """Return True if all of `sources` are allowed. Pass None to ask whether every possible source is allowed."""
        return self.names is None or (sources is not None and self.names.issuperset(sources))

    def as_list(self) -> list[str] | None:
        """Return the sorted names for storing in an array column, or None if every source is allowed."""
        return None if self.names is None else sorted(self.names)

    def as_filter(self) -> Q:
        """Return the condition that selects the letters of these sources."""
        return Q() if self.names is None else Q(source_table__in=sorted(self.names))


class SourceDenied(PermissionDenied):
    """The user has a permission, but not for every source that an action affects. The text is meant for the user."""


def has_permission(user: Any, permission: str) -> bool:
    """Return True if the user has the permission, or another that includes it, whatever their source limits."""
    return bool(_list_grants(user, permission))


def get_allowed_sources(user: Any, *permissions: str) -> AllowedSources:
    """Return the sources for which a user has every one of the permissions.

    The user's source limits are cached on the user object, like Django's permissions.
    """
    if not user.is_authenticated or not all(has_permission(user, name) for name in permissions):
        return AllowedSources(frozenset())
    limits: list[frozenset[str]] = []
    for permission in permissions:
        if permission in (VIEW, *VIEW_QUEUES):  # Viewing is never limited.
            continue
        grants, limited = _list_grants(user, permission), _get_limits(user)
        if all(name in limited for name in grants):
            limits.append(frozenset(source for name in grants for source in limited[name]))
    return AllowedSources(frozenset.intersection(*limits) if limits else None)


def preload_limits(user: AbstractBaseUser | AnonymousUser) -> bool:
    """Cache a user's source limits. Return False if an upgrade has changed their table.

    An enclosing transaction stays usable.
    """
    try:
        with transaction.atomic():
            _get_limits(user)
    except DatabaseError as error:
        if not is_caused_by_upgrade(error):
            raise
        return False
    return True


def combine_sources(first: list[str] | None, second: list[str] | None) -> list[str] | None:
    """Return the sorted union of two lists of sources. None, as an argument or the result, means every source."""
    return None if first is None or second is None else sorted({*first, *second})


def explain_refusal(user: Any, permission: str, sources: Iterable[str] | None) -> str:
    """Return an error message if at least one of `sources` is outside the user's source limit. Otherwise return "".

    Pass None as `sources` for an action that affects every source.

    The caller must check separately that the user has the permission. A user without it also gets "".
    """
    allowed = get_allowed_sources(user, permission)
    if allowed.names is None or not has_permission(user, permission):
        return ""
    refused: set[str] = set()
    if sources is None:
        message = _("This affects every source, and your “%(permission)s” permission is limited to: %(allowed)s.")
    elif refused := set(sources) - allowed.names:
        message = _("Your “%(permission)s” permission does not cover %(refused)s. It is limited to: %(allowed)s.")
    else:
        return ""
    return message % {
        "permission": "/".join(name.partition(".")[2] for name in _list_grants(user, permission)),
        "refused": describe_sources(refused),
        "allowed": describe_sources(allowed.names),
    }


def explain_selection_refusal(user: Any, permission: str, *querysets: QuerySet[DeadLetter]) -> str:
    """Return an error message if the user's source limits exclude every one of these letters.

    The result is "" if the user may act on at least one of the letters, or if there are no letters.
    """
    allowed = get_allowed_sources(user, permission)
    if allowed.is_all or any(letters.filter(allowed.as_filter()).exists() for letters in querysets):
        return ""
    samples = (letters.order_by().values_list("source_table", flat=True)[:SAMPLE_SIZE] for letters in querysets)
    return explain_refusal(user, permission, {source for sample in samples for source in sample})


def describe_sources(sources: Iterable[str]) -> str:
    """Return a short list of sources for display, such as "billing, inbox"."""
    # `BROKER` is shown as the inbox, because a permission for the inbox covers it (see `_load_limits()`).
    names = sorted({SHORT_NAMES.get(INBOX if source == BROKER else source, source) for source in sources})
    listed = [mask_and_truncate(name, 100) for name in names[:MAX_LISTED_SOURCES]]
    if len(names) > len(listed):
        listed.append("…")
    return ", ".join(listed) or _("no sources")


def _list_grants(user: Any, permission: str) -> list[str]:
    """Return those of the user's permissions that are, or include, `permission`."""
    return [name for name in (permission, *IMPLIED_BY.get(permission, ())) if user.has_perm(name)]


def _get_limits(user: Any) -> Mapping[str, frozenset[str]]:
    """Return `{permission: allowed sources}` for the user's limited permissions, cached on the user object.

    A permission that is missing from the result has no source limit.
    """
    if getattr(user, "is_superuser", False) or not hasattr(user, "groups"):  # The CLI's user has no groups.
        return {}
    if not hasattr(user, "deadletters_limits"):
        user.deadletters_limits = _load_limits(user)
    return user.deadletters_limits  # type: ignore[no-any-return]


def _load_limits(user: Any) -> Mapping[str, frozenset[str]]:
    """Return `{permission: allowed sources}` for each permission that the user has only through limited groups."""
    # The limits and the groups are read in two queries, because a router may keep them in different databases.
    sources_by_group = dict(SourceLimit.objects.values_list("auth_group_id", "sources"))
    if not sources_by_group:
        return {}
    limits: dict[str, set[str]] = defaultdict(set)
    unlimited = set()
    grants = user.groups.values_list("pk", "permissions__content_type__app_label", "permissions__codename")
    for group_id, app_label, codename in grants:
        if group_id in sources_by_group:
            limits[f"{app_label}.{codename}"].update(sources_by_group[group_id])
        else:
            unlimited.add(f"{app_label}.{codename}")
    return {
        # `BROKER` is the source of messages that were rejected before they reached the inbox. Recovery sends them to
        # the inbox, so a permission for the inbox covers them too.
        permission: frozenset(names | {BROKER} if INBOX in names else names)
        for permission, names in limits.items()
        if permission not in unlimited and not _is_granted_without_groups(user, permission)
    }


def _is_granted_without_groups(user: Any, permission: str) -> bool:
    """Return True if an authentication backend grants the permission to the user, rather than to a group."""
    for backend in get_backends():
        if permission in getattr(backend, "get_user_permissions", lambda _user: ())(user):
            return True
        # Some backends implement only `has_perm()`, which does not say where a permission comes from. If `has_perm()`
        # grants a permission that the backend does not list as a group permission, count it as granted to the user.
        if permission not in getattr(backend, "get_group_permissions", lambda _user: ())(user):
            try:
                if hasattr(backend, "has_perm") and backend.has_perm(user, permission, None):
                    return True
            except PermissionDenied:  # As in Django, the later backends are not asked.
                return False
    return False
