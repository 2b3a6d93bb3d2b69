"""Letter counts by message type, reason, destination, subject, stream or build."""

from datetime import timedelta
from uuid import UUID

import pytest

from deadletters.groups import rollup
from deadletters.groups.queries import facets
from deadletters.models import RecoveryStatus
from tests.support.factories import NOON, create_letter
from tests.support.html import get_links, get_text, select
from tests.support.overview import count_listed_letters
from tests.support.tiers import slow_after

pytestmark = pytest.mark.django_db

STREAM = str(UUID(int=1))


def get_counts(page, **parameters):
    """Return {value: (open, total)} for one page."""
    return {row.value: (row.open, row.total) for row in page.get("/groups/", parameters).context["page"].rows}


def create_values(count):
    """Create `count` values of each facet. Each is a minute newer than the last and has one to three letters."""
    for number in range(count):
        name = f"name-{number:02}"
        for extra in range(1 + number % 3):
            create_letter(
                message_type=name,
                generation=name,
                subjects=[("order", name)],
                status=RecoveryStatus.PENDING if extra < 2 else RecoveryStatus.RECOVERED,
                dead_lettered_at=NOON + timedelta(minutes=number, seconds=extra),
            )
    rollup.roll_up()


@pytest.mark.parametrize(
    ("by", "shared", "other"),
    [
        ("type", "shop.Pay", "shop.Ship"),
        ("reason", "unknown", "777"),
        ("destination", "billing", ""),
        ("subject", "order:a/b c", "order:2"),
        ("stream", STREAM, ""),
        ("build", "build-7", "build-8"),
    ],
)
def test_counts_link_to_their_letters(page, by, shared, other):
    fields = {"message_type": "shop.Pay", "destination": "billing", "stream_id": STREAM, "generation": "build-7"}
    for status in (RecoveryStatus.PENDING, RecoveryStatus.RECOVERED):
        create_letter(status=status, subjects=[("order", "a/b c")], **fields)
    create_letter(message_type="shop.Ship", failure_reason=777, generation="build-8", subjects=[("order", "2")])
    rollup.roll_up()

    response = page.get("/groups/", {"by": by})

    assert get_counts(page, by=by) == {shared: (1, 2), other: (1, 1)}
    links = get_links(response, ".group-count a")
    assert {count_listed_letters(page, url) for url in links} == {1}
    assert [f"/letters/?{button['value']}" for button in select(response, "button[name=filter]")] == links


@pytest.mark.parametrize("value", ["d" * 600, " odd ", "amqp://u:hunter2@host/x"], ids=["long", "spaces", "secret"])
def test_value_without_a_safe_filter_is_not_linked(page, value):
    create_letter(destination=value)

    response = page.get("/groups/", {"by": "destination"})

    assert len(select(response, "tbody tr")) == 1
    assert not select(response, "tbody :is(a, button)")
    assert "hunter2" not in response.text


@pytest.mark.parametrize(
    ("limit", "parameters", "expected"),
    [
        ("COUNT_CAP", {"by": "type", "q": "02"}, {"name-02": (2, 2)}),
        ("SCAN_LIMIT", {"by": "build"}, {"name-03": (1, 1), "name-02": (0, 1)}),
        ("MAX_RANKED_VALUES", {"by": "type", "sort": "total"}, {"name-02": (2, 3), "name-03": (1, 1)}),
        ("MAX_SUBJECTS", {"by": "subject", "q": "02"}, {"order:name-02": (2, 3)}),
    ],
)
def test_reached_limit_is_reported(page, monkeypatch, limit, parameters, expected):
    monkeypatch.setattr(facets, limit, 2)
    create_values(4)

    assert get_counts(page, **parameters) == expected
    assert " 2 " in get_text(page.get("/groups/", parameters), ".group-limit")


@pytest.mark.parametrize("by", slow_after(1, ["type", "subject", "build"]))
def test_pages_cover_every_value_once_in_order(page, by):
    create_values(28)

    for sort, attribute in {"last_seen": "newest_at", "open": "open", "total": "total"}.items():
        first = page.get("/groups/", {"by": by, "sort": sort, "size": 25})
        rows = [*first.context["page"].rows, *page.get(*get_links(first, "[rel=next]")).context["page"].rows]
        ranks = [getattr(row, attribute) for row in rows]
        assert len({row.value for row in rows}) == len(rows) == 28
        assert ranks == sorted(ranks, reverse=True)


def test_page_after_the_last_links_to_the_first(page):
    create_values(1)

    response = page.get("/groups/", {"by": "build", "after": f"20000101T000000.000000_{'0' * 32}"})

    assert get_links(response, ".pager a") == ["/groups/?by=build"]
