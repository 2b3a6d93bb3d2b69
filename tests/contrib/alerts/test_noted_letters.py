"""A letter that a note holds is not forgotten."""

import pytest
from django.utils import timezone

from deadletters.letters.services import change_letter
from deadletters.models import DeadLetter
from deadletters.notes.services import add_note_and_hold
from deadletters.web.overview.backlog import get_backlog
from tests.contrib.alerts.week import HOUR
from tests.support.factories import create_letter


@pytest.mark.sweep
@pytest.mark.parametrize("is_reopened", [False, True])
def test_letter_that_a_note_holds_needs_attention_and_reaches_the_chat(timeline, operator, is_reopened):
    letter = create_letter(error="ConnectionRefusedError: [Errno 111] Connection refused")
    timeline.check()

    if is_reopened:
        for action in ("hold", "give_up", "reopen"):
            change_letter(dead_letter_id=letter.pk, user=operator, action=action)
    else:
        add_note_and_hold(dead_letter_id=letter.pk, user=operator, text="Refunded by hand")
    timeline.run(26 * HOUR, step=2 * HOUR)

    assert DeadLetter.objects.get().recoveries_total == 0
    assert [row.share.letters for row in get_backlog(now=timezone.now()).needing_attention] == [1]
    assert letter.message_type in timeline.summaries[-1][1].body
    assert not timeline.sent["pager"]
