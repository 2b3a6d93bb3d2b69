"""Chat hears of the work that a restore has paused."""

from tests.contrib.alerts.traffic import ORDER, Traffic
from tests.contrib.alerts.week import HOUR
from tests.support import shell
from tests.support.factories import create_letter


def test_chat_hears_of_a_queue_that_is_still_paused(timeline, settings):
    Traffic(settings, timeline).send(ORDER)

    shell.run("after-restore")
    timeline.run(2 * HOUR, step=HOUR)

    assert "Action needed. The whole inbox queue is still paused" in timeline.get_titles()


def test_daily_summary_says_that_recovery_is_still_paused(timeline):
    shell.run("after-restore")
    for queue in ("inbox", "outbox", "perspectives"):
        shell.run("resume", queue)
    create_letter()

    timeline.run(25 * HOUR, step=5 * HOUR)

    ((_minute, summary),) = timeline.summaries
    assert "Recovery is paused" in summary.body
