"""Success rates of past recoveries."""

from datetime import UTC, datetime, timedelta

from deadletters.triage.groups.queries.recovery_history import PastRecovery, summarize_recoveries

NOON = datetime(2026, 1, 15, 12, tzinfo=UTC)


def make_recovery(kind="manual", actor="olga", hours=0, **totals):
    return PastRecovery(kind=kind, actor=actor, started_at=NOON + timedelta(hours=hours), totals=totals)


def test_highest_success_rate_comes_first():
    summaries = summarize_recoveries(
        [make_recovery("schedule", recovered=1, timed_out=1), make_recovery("manual", recovered=9, failed_again=1)]
    )

    assert [(summary.kind, summary.success_rate) for summary in summaries] == [("manual", 90), ("schedule", 50)]


def test_only_completed_letters_count():
    (summary,) = summarize_recoveries(
        [make_recovery(recovered=1, skipped=50, waiting=7, sent=3), make_recovery(skipped=4)]
    )

    assert (summary.count, summary.completed, summary.success_rate) == (1, 1, 100)


def test_success_rate_is_rounded_down():
    (summary,) = summarize_recoveries([make_recovery(recovered=999, failed_differently=1)])

    assert summary.success_rate == 99


def test_latest_recovery_is_found_in_any_order():
    (summary,) = summarize_recoveries(
        [make_recovery(actor="vera", hours=2, failed_again=1), make_recovery(actor="olga", hours=1, recovered=1)]
    )

    assert (summary.latest.actor, summary.latest.started_at, summary.count) == ("vera", NOON + timedelta(hours=2), 2)
