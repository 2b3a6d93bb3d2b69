"""The migration that removes `superseded_by` loses no letter."""

import re

import pytest
from django.core.management import CommandError, call_command
from django.db import transaction

from deadletters.models import DeadLetter, RecoveryStatus
from tests.support.factories import create_letter


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("verb", "statuses"), [("UPDATE", [RecoveryStatus.HELD]), ("SELECT", [])])
def test_superseded_letters_stop_the_migration_until_its_advice_is_followed(verb, statuses, sql):
    old, new = create_letter(), create_letter()
    call_command("migrate", "deadletters", "0003", verbosity=0)
    try:
        supersede = "UPDATE wh_dead_letters SET superseded_by = %s, source_id = %s WHERE dead_letter_id = %s"
        sql(supersede, new.pk, new.source_id, old.pk)

        with pytest.raises(CommandError, match="superseded_by") as error:
            call_command("migrate", verbosity=0)
        with transaction.atomic():
            # A real database of that age also has the old purge function, which does not use this table.
            sql("CREATE TABLE deadletters_recovery_tokens (dead_letter_id uuid)")
            sql(re.search(rf"{verb} [^;]+", str(error.value))[0])
            sql("DROP TABLE deadletters_recovery_tokens")
    finally:
        call_command("migrate", verbosity=0)

    assert DeadLetter.objects.get(source_id=new.source_id) == new
    assert [letter.recovery_status for letter in DeadLetter.objects.exclude(pk=new.pk)] == statuses
