"""A failure group, and what a browser sends of one."""

from uuid import uuid4

from django.utils import timezone

from deadletters.groups import rollup
from deadletters.models import FailureGroup
from tests.support.factories import create_letter


def a_group(**fields):
    """Make a group with one letter; `fields` are the group's."""
    name = f"Fault{uuid4().hex[:6].translate(str.maketrans('0123456789', 'ghijklmnop'))}"
    letter = create_letter(error=f"shop.{name}: gone", dead_lettered_at=timezone.now())
    rollup.roll_up()
    group = of(letter)
    FailureGroup.objects.filter(pk=group.pk).update(**fields)
    group.refresh_from_db()
    return group


def of(letter):
    """Return the group of a letter."""
    letter.refresh_from_db()
    return FailureGroup.objects.get(fingerprints__fingerprint=letter.error_fingerprint)


def form(group, **changes):
    """Return what a browser sends for the group's form."""
    names = ("owner", "state", "fixed_in_generation", "muted_until_generation", "ticket", "runbook")
    values = {name: getattr(group, name) or "" for name in names}
    return {**values, "muted_until": "", "muted_until_count": "", "row_version": group.row_version, **changes}
