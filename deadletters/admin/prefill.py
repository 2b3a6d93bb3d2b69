"""Fill in the form of a new policy or alert rule from a group, which the `group` and `source` parameters select."""

from collections.abc import Sequence
from typing import Any

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest
from django.utils import timezone

from deadletters.admin.base import AuditedAdmin
from deadletters.base.filters import LetterFilter
from deadletters.base.rights import get_allowed_sources
from deadletters.models import DeadLetter
from deadletters.triage.groups.queries.recent import SAMPLE_SIZE
from deadletters.triage.letters.queries import listing
from deadletters.triage.letters.queries.sources import get_filter_value
from queues.masking.text import mask_text


class PrefilledAdmin(AuditedAdmin):
    def get_initial_for_letter(self, letter: DeadLetter) -> dict[str, Any]:
        """Return the values of a row that matches failures like this one."""
        raise NotImplementedError

    def get_group_letters(self, request: HttpRequest) -> Sequence[DeadLetter]:
        """Return the group's newest letters for which the user may add a row, or none if the newest cannot be named."""
        try:
            filters = LetterFilter.parse({name: request.GET.get(name, "") for name in ("group", "source")})
        except ValidationError:
            return []
        if not filters.group:
            return []
        allowed = get_allowed_sources(request.user, *self.get_permissions("add")).as_filter()
        querysets = [letters.filter(allowed) for letters in listing.get_querysets(filters, timezone.now())]
        letters = listing.fetch(querysets, None, SAMPLE_SIZE)
        name = letters[0].message_type if letters else ""
        # The form would reveal a masked name, and an empty name or a * would match other types.
        is_usable = name and "*" not in name and name == mask_text(name).strip()
        return letters if is_usable and get_filter_value(letters[0].source_table) else []

    def get_changeform_initial_data(self, request: HttpRequest) -> dict[str, Any]:
        if "group" not in request.GET:
            return dict(super().get_changeform_initial_data(request))
        if letters := self.get_group_letters(request):
            return self.get_initial_for_letter(letters[0])
        message = "The form is empty, because the group has no letter whose values can be entered here."
        self.message_user(request, message, messages.WARNING)
        return {}
