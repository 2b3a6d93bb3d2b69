"""A hold from release 0.1.0 covers the failures that a newer client reports in more detail."""

import pytest
from django.utils import timezone

from deadletters.models import Disposition, FailureGroup
from deadletters.triage.groups import refingerprint
from deadletters.triage.groups.services import change_group
from tests.support.failing_lines import format_error
from tests.support.grouping import get_letter_group
from tests.support.protocol import RemoteWorker

pytestmark = pytest.mark.django_db


def test_hold_covers_a_status_that_gains_a_library_code(operator):
    worker = RemoteWorker()
    error = format_error("summarize", error="openai.RateLimitError [HTTP 429]: No quota")
    old_letter = worker.fail(id="old", error=error)
    refingerprint.update_groups()
    group = get_letter_group(old_letter)
    group.fingerprints.create(fingerprint="162ccaee58a9b5f4", version=3)  # Computed by release 0.1.0.
    changes = {"operator_disposition": Disposition.HOLD_INDEFINITELY.value}
    change_group(group_id=group.pk, user=operator, changes=changes)
    FailureGroup.objects.update(upgraded_at=timezone.now())

    new_letter = worker.fail(id="new", error=error.replace("429", "429, insufficient_quota"))
    refingerprint.update_groups()

    assert get_letter_group(new_letter).is_held
