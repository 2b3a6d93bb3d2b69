"""The filters of the admin's list of letters. Each finds its choices and its letters with an index."""

from collections.abc import Iterable
from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.db.models.functions import Left
from django.db.models.lookups import Exact

from deadletters.base.filters import reason_name
from deadletters.base.labels import get_reason_title, source_label
from deadletters.common.failures.reasons import SOURCE_REASONS
from deadletters.models.letters import TYPE_PREFIX
from queues.admin.columns import format_name
from queues.admin.filters import MAX_CHOICES, NameFilter
from queues.core.outcomes import FailureReason
from queues.db import fetch_distinct

GENERAL_REASONS = {str(reason.value): reason for reason in FailureReason}


class StatusFilter(admin.ChoicesFieldListFilter):
    """Django's filter for a field with choices, under the shorter title "status"."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.title = "status"


class SourceFilter(NameFilter):
    title = parameter_name = "source"

    def list_names(self, model: Any) -> Iterable[str]:
        # Every letter meets the condition, which is that of the index.
        return fetch_distinct(
            "wh_dead_letters", "source_table", where="dead_lettered_at IS NOT NULL", limit=MAX_CHOICES
        )

    def get_label(self, name: str) -> str:
        return format_name(source_label(name))

    def filter_by_name(self, queryset: QuerySet[Any], name: str) -> QuerySet[Any]:
        return queryset.filter(source_table=name)


class TaskFilter(NameFilter):
    title = parameter_name = "task"

    def list_names(self, model: Any) -> Iterable[str]:
        prefix = f"left(message_type, {TYPE_PREFIX})"  # The indexed expression.
        return fetch_distinct("wh_dead_letters", prefix, where=f"{prefix} >= ''", limit=MAX_CHOICES)

    def filter_by_name(self, queryset: QuerySet[Any], name: str) -> QuerySet[Any]:
        return queryset.filter(Exact(Left("message_type", TYPE_PREFIX), name))


class ReasonFilter(NameFilter):
    """Filters letters by the number of a general `FailureReason`.

    The URL may instead name a more specific reason that a source reports, such as "worker_lost". Those are not offered,
    because no index tells which of them occur.
    """

    title = "reason"
    parameter_name = "failure_reason"

    def list_names(self, model: Any) -> Iterable[str]:
        numbers = fetch_distinct("wh_dead_letters", "failure_reason", where="failure_reason >= 0", limit=MAX_CHOICES)
        return [str(number) for number in numbers if str(number) in GENERAL_REASONS]

    def get_label(self, name: str) -> str:
        return get_reason_title(reason_name(GENERAL_REASONS[name]) if name in GENERAL_REASONS else name)

    def filter_by_name(self, queryset: QuerySet[Any], name: str) -> QuerySet[Any]:
        if reason := SOURCE_REASONS.get(name):
            # The condition on `failure_reason` is redundant, but lets PostgreSQL use an index.
            return queryset.filter(source_reason=reason, failure_reason=reason.failure_reason)
        return queryset.filter(failure_reason=name) if name in GENERAL_REASONS else queryset.none()
