"""Helpers for tests of failure groups."""

from uuid import uuid4

from django.utils import timezone

from deadletters.groups import rollup
from deadletters.models import FailureGroup
from tests.support.factories import create_letter


def create_group(**fields):
    """Create a group that has one letter and the given field values."""
    name = f"Fault{uuid4().hex[:6].translate(str.maketrans('0123456789', 'ghijklmnop'))}"
    letter = create_letter(error=f"shop.{name}: gone", dead_lettered_at=timezone.now())
    rollup.roll_up()
    group = get_letter_group(letter)
    FailureGroup.objects.filter(pk=group.pk).update(**fields)
    group.refresh_from_db()
    return group


def get_letter_group(letter):
    """Return the group of a letter."""
    letter.refresh_from_db()
    return FailureGroup.objects.get(fingerprints__fingerprint=letter.error_fingerprint)


def get_triage_data(group, **changes):
    """Return the POST data of the group's triage form."""
    names = ("owner", "state", "fixed_in_generation", "muted_until_generation", "ticket", "runbook")
    values = {name: getattr(group, name) or "" for name in names}
    return {**values, "muted_until": "", "muted_until_count": "", "row_version": group.row_version, **changes}
