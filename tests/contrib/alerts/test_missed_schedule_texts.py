"""The alert about a missed schedule says how far its run has come."""

import pytest

from deadletters.common.scheduled_runs import Step
from tests.contrib.alerts.test_missed_schedules import check_for, list_alerts
from tests.support.schedules import record_step, sends, start_beat


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("step", "details", "text"),
    [
        (Step.STARTED, {}, "running since"),
        (Step.RETRYING, {}, "retrying since"),
        (Step.SENT, {"queue": "mail"}, "to the queue “mail”"),
        (Step.NOT_SENT, {"error": "TypeError: unexpected keyword"}, "TypeError: unexpected keyword"),
    ],
)
def test_alert_describes_the_last_step_of_the_run(timeline, step, details, text):
    start_beat({"carts": sends(schedule=600)})
    for minutes in (10, 180):
        timeline.wait(minutes)
        record_step(step, **details)

    check_for(timeline, 6, step=3)

    ((_minute, alert),) = list_alerts(timeline)
    assert text in alert.body
