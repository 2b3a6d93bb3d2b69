"""An admin change list and paginator that never count or sort a whole table."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from django.contrib.admin.views.main import ChangeList
from django.core.paginator import Paginator
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.functional import cached_property

COUNT_CAP = 10_000
"""Rows reachable by paging. Older rows can be found by searching."""

if TYPE_CHECKING:
    _Paginator = Paginator[Any]
else:
    _Paginator = Paginator  # generic for the type checker only


class CappedPaginator(_Paginator):
    """A paginator that stops counting after COUNT_CAP rows."""

    @cached_property
    def count(self) -> int:
        return min(self._bounded_count, COUNT_CAP)

    @property
    def is_capped(self) -> bool:
        return self._bounded_count > COUNT_CAP

    @cached_property
    def _bounded_count(self) -> int:
        """The number of rows, up to COUNT_CAP + 1. The extra row shows that the cap was exceeded."""
        rows = self.object_list
        if not isinstance(rows, QuerySet):
            return len(rows)
        return rows.order_by().values("pk")[: COUNT_CAP + 1].count()


class BoundedChangeList(ChangeList):
    """The change list of a `ReadOnlyAdmin`: fixed ordering and a capped count."""

    def get_results(self, request: HttpRequest) -> None:
        """Load the page, and format the capped count for the pagination template."""
        super().get_results(request)
        self.model_admin.prepare_rows(list(self.result_list))  # type: ignore[attr-defined]
        self.full_result_count = self.result_count
        suffix = "+" if self.paginator.is_capped else ""
        self.count_label = f"{self.result_count:,}{suffix}"

    def get_ordering(self, request: HttpRequest, queryset: QuerySet[Any]) -> Sequence[Any]:  # type: ignore[override]
        """Ignore any ordering in the URL, because only the admin's own ordering has an index."""
        return list(self.model_admin.get_ordering(request))
