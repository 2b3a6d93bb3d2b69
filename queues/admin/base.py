"""A read-only ModelAdmin for large tables, and display columns that mask secrets.

The queue tables can have millions of rows, so `ReadOnlyAdmin` allows only searches and orderings that have an index.
Text in these tables comes from senders and exceptions, so anything that looks like a secret is masked for display.
"""

from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from datetime import datetime
from typing import TYPE_CHECKING, Any

from django import forms
from django.contrib import admin
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.utils import display_for_value
from django.contrib.admin.views.main import ChangeList
from django.contrib.auth import get_permission_codename
from django.core.exceptions import PermissionDenied, ValidationError
from django.db.models import BooleanField, CharField, DateTimeField, Model, Q, QuerySet, TextField
from django.http import HttpRequest
from django.template.loader import render_to_string
from django.urls import URLPattern
from django.utils.safestring import SafeString
from django.utils.text import capfirst
from django.utils.translation import gettext as _

from deadletters.common.text import escape_controls
from queues.admin.changelist import BoundedChangeList, CappedPaginator
from queues.admin.columns import format_time
from queues.admin.search import find_shown
from queues.admin.texts import HELP_TEXTS, LABELS
from queues.admin.upgrade_guard import guard_view
from queues.conf import dead_letter_store
from queues.core.messages import as_uuid, find_stream_ids
from queues.masking.text import mask_and_truncate, mask_text

MAX_TEXT = 4_000
"""Maximum characters of a text field on a detail page."""

MAX_LINE = 120
"""Maximum characters of a text field in a change list."""

EMPTY = "-"

SEARCHED_ROWS = 1_000
SEARCH_HELP_TEXT = f"Other words are found in the newest {SEARCHED_ROWS:,} rows."

INTERNAL_FIELDS = frozenset({
    "aggregate_type", "backoff_since", "chain_emitted_at", "claimed_at", "commit_sequence", "envelope_type", "flags",
    "handler_name", "is_event", "lease_token", "origin_commit_sequence", "origin_service_id", "partition_number",
    "priority", "published_at", "recovery_item_id", "source_commit_sequence", "source_service_id", "status",
})  # fmt: skip
"""Columns that the detail pages hide. Most exist only to match the schema of Whizbang, a .NET messaging library."""

if TYPE_CHECKING:
    _Admin = admin.ModelAdmin[Any]
else:
    _Admin = admin.ModelAdmin  # generic for the type checker only


class ReadOnlyAdmin(_Admin):
    """A read-only admin whose queries stay fast on large tables.

    Filters in the URL must belong to `list_filter`. Other filters could scan the table, or reveal a masked value: a
    user could guess it one character at a time with `?error__startswith=`.

    Attributes:
        deferred_fields: Large or sensitive fields that are neither loaded nor displayed.
        search_fields: Indexed fields. Unlike in Django's default search, only exact values match.
        searched_rows: How many of the list's first rows are searched by the text that they show, if no exact value
            matches.
        labels: The label of each field, by field name. Other fields keep the label from their form or model.
        help_texts: The help text of each field or display method, by its name.
    """

    labels: Mapping[str, Any] = LABELS
    help_texts: Mapping[str, Any] = HELP_TEXTS
    deferred_fields: Sequence[str] = ()
    searched_rows = SEARCHED_ROWS
    show_full_result_count = False
    show_facets = admin.ShowFacets.NEVER
    paginator = CappedPaginator
    list_per_page = 50
    list_max_show_all = 200
    sortable_by = ()
    actions_on_top = True

    @property
    def urls(self) -> list[URLPattern]:
        """The result of `get_urls`, including the URLs that a subclass adds, with each view guarded for upgrades."""
        return [
            URLPattern(url.pattern, guard_view(url.callback), url.default_args, url.name)
            if isinstance(url, URLPattern)
            else url  # A subclass may add an include().
            for url in self.get_urls()
        ]

    def get_labels(self) -> dict[str, Any]:
        """Return `labels`, and those that the form declares, which Django would ignore on a read-only page."""
        return {name: field.label for name, field in self.form.base_fields.items() if field.label} | dict(self.labels)

    def get_help_texts(self) -> dict[str, Any]:
        declared = {name: field.help_text for name, field in self.form.base_fields.items() if field.help_text}
        return declared | dict(self.help_texts)

    def get_form(self, request: HttpRequest, obj: Any = None, change: bool = False, **kwargs: Any) -> Any:
        options = {"labels": self.get_labels(), "help_texts": self.get_help_texts(), **kwargs}
        return super().get_form(request, obj, change, **options)

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Return all rows, with the large or sensitive columns (`deferred_fields`) deferred.

        Raises:
            PermissionDenied: The user lacks the view permission. Django loads a row before it checks permissions, so
                its response would otherwise reveal whether the row exists.
        """
        if not self.has_view_permission(request):
            raise PermissionDenied
        return super().get_queryset(request).defer(*self.deferred_fields)

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[ChangeList]:
        return BoundedChangeList

    def action_checkbox(self, obj: Any) -> SafeString:
        """Render a row's checkbox, which the browser must not restore: it would do so by position, not by value."""
        attrs = {"class": "action-select", "autocomplete": "off", "aria-label": _("Select %(row)s") % {"row": obj}}
        return forms.CheckboxInput(attrs, check_test=lambda _value: False).render(ACTION_CHECKBOX_NAME, str(obj.pk))

    def get_object(self, request: HttpRequest, object_id: str, from_field: str | None = None) -> Any:
        if row := super().get_object(request, object_id, from_field):
            self.prepare_rows([row])
        return row

    def prepare_rows(self, rows: Sequence[Any]) -> None:
        """Adjust loaded rows in memory before they are displayed, and name them. Subclasses do their work first."""
        for row in rows:
            row.shown_name = self.get_name(row)

    def get_name(self, row: Any) -> str:
        """Return the masked name of a `NamedRow` for titles, breadcrumbs and messages. It needs no query."""
        return ""

    def get_subtitle(self, row: Any) -> str:
        return capfirst(str(self.opts.verbose_name))

    def render_change_form(self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        """Render the detail page, with secrets masked in the read-only text fields.

        Django displays a read-only field straight from the form's instance. This method therefore replaces that
        instance with a masked copy, which is never saved.
        """
        if original := kwargs.get("obj"):
            context |= {"title": str(original), "subtitle": self.get_subtitle(original)}
        response = super().render_change_form(request, context, *args, **kwargs)
        # The response is rendered lazily, so it is not too late to change its form.
        admin_form = context["adminform"]
        row = copy(admin_form.form.instance)
        admin_form.form.instance = row
        for field in self.opts.concrete_fields:
            if field.name in admin_form.readonly_fields and _is_free_text(field):
                text = getattr(row, field.name)
                if text and isinstance(text, str):
                    setattr(row, field.name, mask_text(text))
        return response

    def lookup_allowed(self, lookup: str, value: str, request: HttpRequest | None = None) -> bool:
        """Allow a lookup in the URL only if it belongs to one of the filters in `list_filter`."""
        # An entry is a field name, a (field name, filter class) pair, or a filter class with a `parameter_name`.
        filters = [entry[0] if isinstance(entry, tuple) else entry for entry in self.list_filter]
        names = [getattr(list_filter, "parameter_name", list_filter) for list_filter in filters]
        return any(lookup in (name, f"{name}__exact", f"{name}__isnull") for name in names)

    def get_search_results(
        self,
        request: HttpRequest,
        queryset: QuerySet[Any],
        search_term: str,
    ) -> tuple[QuerySet[Any], bool]:
        term = search_term.strip()
        if mask_text(term) != term:  # The term looks like a secret. A match would confirm a guess at a masked value.
            return queryset.none(), False
        if not term:
            return queryset, False
        matches = queryset.filter(self.get_search_filter(term))
        if not self.searched_rows or as_uuid(term) or matches.exists():
            return matches, False
        # With the list's filters, PostgreSQL might read the whole table to find this many rows.
        rows = list(self.get_queryset(request)[: self.searched_rows])
        self.prepare_rows(rows)
        return queryset.filter(pk__in=find_shown(self, request, rows, term)), False

    def get_search_filter(self, term: str) -> Q:
        """Return the condition for a search term."""
        return self.match_exactly(term, self.search_fields)

    def match_exactly(self, term: str, names: Sequence[str]) -> Q:
        """Return a condition for the rows in which any of the named fields equals `term`.

        A field is skipped if `term` is not a valid value for it. For `stream_id`, the term may also be a stream's name.
        """
        condition = Q(pk__in=[])  # Matches nothing.
        for name in names:
            if name == "stream_id":
                condition |= Q(stream_id__in=find_stream_ids(term))
            elif (value := _parse_term(self.opts.get_field(name), term)) is not None:
                condition |= Q(**{name: value})
        return condition

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        hidden = INTERNAL_FIELDS.union(self.deferred_fields)
        fields = [field for field in self.opts.concrete_fields if field.name not in hidden]
        primary_key_first = sorted(fields, key=lambda field: not field.primary_key)
        return self.build_columns([field.attname for field in primary_key_first])

    def get_list_display(self, request: HttpRequest) -> list[Any]:
        return self.build_columns(self.list_display, MAX_LINE)

    def build_columns(self, names: Iterable[Any], limit: int = MAX_TEXT) -> list[Any]:
        """Return the admin columns for the fields in `names`.

        A field becomes a display function if it is text, a flag or a time, or has a label of ours. That function shows
        the label, masks secrets, and truncates text to `limit` characters. All other names are returned unchanged.
        """
        labels = self.get_labels()
        columns = {
            field.name: _build_column(field, labels.get(field.name, field.verbose_name), limit)
            for field in self.opts.concrete_fields
            if _is_free_text(field) or field.name in labels or isinstance(field, BooleanField | DateTimeField)
        }
        return [columns.get(name, name) for name in names]

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return self.get_fields(request, obj)

    def has_module_permission(self, request: HttpRequest) -> bool:
        return self.has_view_permission(request)

    def has_view_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        """Require the view permission. Django's default would also accept the change permission."""
        return request.user.has_perm(f"{self.opts.app_label}.{get_permission_codename('view', self.opts)}")

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        return False


def _is_free_text(field: Any) -> bool:
    return isinstance(field, CharField | TextField) and not field.choices


def _build_column(field: Any, label: Any, limit: int) -> Any:
    """Return an admin column that displays a field under a label. Text is masked and truncated."""

    @admin.display(description=label)
    def column(row: Any) -> Any:
        value = getattr(row, field.name)
        if isinstance(value, bool):  # Django's red icon for False looks like an error.
            return _("Yes") if value else _("No")
        if isinstance(value, datetime):
            return format_time(value)
        if field.choices:  # The value may not be one of the choices. It is then shown as stored.
            value = dict(field.flatchoices).get(value, value)
        if isinstance(value, str):
            value = escape_controls(mask_and_truncate(value, limit))
        return display_for_value(value, EMPTY)

    column.__name__ = field.name  # The admin derives the column's CSS class from it.
    return column


def hide_secrets(source: str, rows: Sequence[Any], id_field: str, error_field: str) -> None:
    """Mask secrets in the error texts of `rows`, in memory only.

    An error text can quote a secret, such as a password, from the payload of the message that failed. The dead letter
    store reads the payloads to find those secrets.

    Args:
        source: The table of the messages, such as "wh_inbox".
        rows: The model instances to change.
        id_field: The name of the attribute that has the message ID.
        error_field: The name of the attribute that has the error text.
    """
    if store := dead_letter_store():
        originals = [(getattr(row, id_field), getattr(row, error_field)) for row in rows]
        errors = store.hide_secrets(source, originals, for_page=True)
        for row, error in zip(rows, errors, strict=True):
            setattr(row, error_field, error)


def table(headings: Sequence[str], rows: Sequence[Sequence[object]]) -> SafeString | str:
    """Render rows as an HTML table for a detail page. Without rows, return a dash (`EMPTY`)."""
    if not rows:
        return EMPTY
    cells = [[_format_cell(value) for value in row] for row in rows]
    return render_to_string("admin/queues/related_table.html", {"headings": headings, "rows": cells})


def _format_cell(value: object) -> Any:
    """Format a value as the admin does. Plain strings are masked; safe HTML, such as a link, is not."""
    if isinstance(value, str) and not isinstance(value, SafeString):
        value = mask_text(str(value))
    if isinstance(value, datetime):
        return format_time(value)
    return display_for_value(value, EMPTY)


def _parse_term(field: Any, term: str) -> object:
    """Convert a search term to the field's type, or return None if the term is not a valid value."""
    try:
        return field.to_python(term)
    except ValidationError, ValueError:
        return None
