"""A list filter for names in a large table, where Django's own filter would run SELECT DISTINCT over every row."""

from collections.abc import Iterable
from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest

from queues.admin.columns import format_name
from queues.masking.text import mask_text

MAX_CHOICES = 100
MAX_VALUE_LENGTH = 199
"""Some indexes have only the first 200 characters of a name. A shorter name is equal to its prefix."""


class NameFilter(admin.SimpleListFilter):
    """Filters by a stored name, such as a message type.

    A name that contains a secret is not offered, and matches no row. A match would confirm a guess at the secret.
    """

    def list_names(self, model: Any) -> Iterable[str]:
        """Return the names to offer, with a query that reads a bounded number of rows."""
        raise NotImplementedError

    def filter_by_name(self, queryset: QuerySet[Any], name: str) -> QuerySet[Any]:
        raise NotImplementedError

    def get_label(self, name: str) -> str:
        return format_name(name)

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        # The selected name stays a choice after its last row is gone, so that the page shows why the list is empty.
        names = {*self.list_names(model_admin.model), self.value() or ""}
        choices = [(name, self.get_label(name)) for name in names if _is_usable(name)]
        return sorted(choices, key=lambda choice: choice[1].casefold())

    def has_output(self) -> bool:
        """Also return True for a filter that is in use but has no choices, which Django would otherwise not apply."""
        return bool(self.value()) or super().has_output()

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        name = self.value()
        if not name:
            return queryset
        return self.filter_by_name(queryset, name) if _is_usable(name) else queryset.none()


def _is_usable(name: str) -> bool:
    return 0 < len(name) <= MAX_VALUE_LENGTH and name.isprintable() and mask_text(name) == name
