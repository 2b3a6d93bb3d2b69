"""Version 0.1.0 could mute a group until a letter count."""

from importlib import import_module

import pytest
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.utils import timezone

from deadletters.audit import log
from deadletters.models import FailureGroup
from deadletters.triage.groups import rollup
from deadletters.triage.groups.queries.mutes import has_mute
from tests.support.factories import create_letter
from tests.support.html import get_text

pytestmark = pytest.mark.django_db

MIGRATION = "0024_mutes_and_build_retries"


@pytest.mark.parametrize(("count", "is_muted"), [(2, True), (1, False), (None, False)])
def test_mute_that_has_not_ended_lasts_until_unmuted(page, count, is_muted):
    apps = MigrationLoader(None).project_state(("deadletters", MIGRATION), at_end=False).apps
    old_model = apps.get_model("deadletters", "FailureGroup")
    with connection.schema_editor() as editor:
        editor.add_field(old_model, old_model._meta.get_field("muted_until_count"))
        create_letter()
        rollup.roll_up()
        old_model.objects.update(muted_until_count=count)

        import_module(f"deadletters.migrations.{MIGRATION}").keep_mutes(apps, editor)

    group = FailureGroup.objects.get()
    assert has_mute(group, timezone.now()) is is_muted
    assert ("until someone unmutes" in get_text(page.get(group.get_absolute_url()), "main")) is is_muted


def test_audit_entry_is_still_described(page):
    log.record(
        actor=log.Actor(name="olga"),
        action="triage",
        before={"muted_until_count": None},
        after={"muted_until_count": 50},
    )

    assert "muted until letter count" in get_text(page.get("/audit/"), "main").lower()
