"""A letter's log and variables on its page, on its group's page, in searches and in exports."""

import json
import logging
import secrets
from decimal import Decimal
from io import StringIO

import pytest
from django.core.management import call_command
from django.utils.html import escape

from deadletters.groups import rollup
from deadletters.letters import search_index, services
from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import attributed, handles, send
from tests.support.api import APIClient
from tests.support.draining import drain
from tests.support.editing import edit
from tests.support.grouping import get_letter_group
from tests.support.html import HTMX, get_links, get_text, select
from tests.support.overview import count_listed_letters
from tests.support.protocol import RemoteWorker, acknowledgement, failure
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

LINE = {"time": "2026-01-01T10:00:00Z", "level": "WARNING", "logger": "shop", "message": "Odd price"}
FRAME = {"file": "shop.py", "line": 3, "function": "parse", "variables": {"raw": "12,50"}}


def parse_price(raw, currency):
    logging.getLogger("shop.prices").warning("Odd price: %s", raw)
    return Decimal(raw)


@pytest.fixture
def fail(settings):
    """Return a function that gives each price a letter, and returns the last letter."""
    prices = {}

    @handles("shop.Quote", max_attempts=1)
    def quote(message):
        order, quoted, api_key = (message.payload.get(name) for name in ("order", "password", "key"))
        with attributed(fee=message.payload.get("fee", 1)):
            if message.payload.get("is_other"):
                raise LookupError(order, quoted, api_key)
            parse_price(prices[order], "EUR")

    def fail(*raw_prices, level="full", **payload):
        settings.QUEUES = settings.QUEUES | {"DIAGNOSTICS": level}
        for raw in raw_prices:
            order = len(prices)
            prices[order] = raw
            send("shop.Quote", {"order": order, **payload})
        drain()
        rollup.roll_up()
        search_index.update_index()
        return DeadLetter.objects.newest_first()[0]

    return fail


def get_report(page, letter):
    return page.get(get_url("common_attributes"), {"group": get_letter_group(letter).pk}, headers=HTMX)


def test_letter_shows_variables_under_their_frames_and_the_log_below(page, fail):
    letter = fail("<b>12,50</b>")

    for url in (letter.get_absolute_url(), get_letter_group(letter).get_absolute_url()):
        response = page.get(url)

        outer, inner = select(response, ".trace .variables")
        assert "in quote" in outer.find_previous_sibling().text
        assert "in parse_price" in inner.find_previous_sibling().text
        assert "in quote" not in inner.find_previous_sibling().text
        assert inner.text.split() == ["raw", '"<b>12,50</b>"', "str", "currency", '"EUR"', "str"]
        assert get_text(response, ".attempt-log").endswith("WARNING shop.prices Odd price: <b>12,50</b>")
        assert "<b>12,50" not in response.text
        assert select(response, "[data-variables-hint]") == []


def test_letter_without_variables_says_how_to_get_them_until_that_is_done(page, fail):
    url = fail("12,50", level="warnings").get_absolute_url()
    response = page.get(url)
    fail(level="full")

    assert select(page.get(url), "[data-variables-hint]") == []
    assert "DIAGNOSTICS" in get_text(response, "[data-variables-hint]")
    assert select(response, ".variables") == []
    assert len(select(response, ".attempt-log li")) == 1


def test_command_api_and_export_have_both_but_markdown_has_neither(page, fail):
    letter = fail("12,50")
    output = StringIO()

    call_command("dead_letters", "show", str(letter.pk), stdout=output)

    assert '"raw":"12,50"' in output.getvalue()
    exported = json.loads(page.get(get_url("letter_export", letter.pk)).getvalue())
    for shown in (exported, APIClient("Leads").get(f"letters/{letter.pk}/").json()):
        assert shown["frames"][0]["variables"] == {"raw": "12,50", "currency": "EUR"}
        assert shown["log"][0]["message"] == "Odd price: 12,50"
    for url in (letter.get_absolute_url(), get_letter_group(letter).get_absolute_url()):
        response = page.get(url)
        assert "InvalidOperation" in get_text(response, "#markdown")
        assert "12,50" not in get_text(response, "#markdown")


def test_variable_of_the_failing_line_comes_first_and_filters_the_list(page, fail):
    fail(*[""] * 12, is_other=True, fee=2)
    fail("7,00", fee=3)
    letter = fail(*["12,50"] * 11, fee=3)

    response = get_report(page, letter)

    report = response.context["report"]
    assert [(row.attribute, row.count) for row in report.statement] == [("variable.parse_price.raw=12,50", 11)]
    assert {row.attribute for row in report.findings} == {"detail.fee=3", "payload.fee=3", "!payload.is_other"}
    assert "variable.parse_price.currency=EUR" in [row.attribute for row in report.shared]
    assert select(response, ".findings a")[0].text.split() == ["raw", "12,50"]
    counts = [count_listed_letters(page, url) for url in get_links(response, ".findings a")]
    assert counts[:4] == [11, 12, 12, 12]
    assert count_listed_letters(page, get_url("letter_list") + "?q=12,50") == 11


def test_variable_that_differs_is_not_reported(page, fail):
    letter = fail(*["12,50"] * 5, "1,10", "2,20")

    report = get_report(page, letter).context["report"]

    assert [row for row in report.visible + report.collapsed if "raw" in row.field] == []


def test_secret_is_neither_shown_compared_nor_searched_until_it_is_revealed(page, signed_in, fail):
    password, key = secrets.token_hex(6), secrets.token_hex(6)
    letter = fail(*[f"{password} {key}"] * 5, password=password, key=key)
    DeadLetter.objects.update(envelope=json.dumps({"event_data": {"password": password}}))
    search_index.update_index()

    pages = [page.get(each.get_absolute_url()) for each in (letter, get_letter_group(letter))]

    for secret in (password, key):
        assert [secret in response.text for response in [*pages, get_report(page, letter)]] == [False] * 3
        assert count_listed_letters(page, get_url("letter_list") + f"?q={secret}") == 0
    lead = APIClient("Leads").user
    assert select(signed_in(lead).get(letter.get_absolute_url()), "option[value=diagnostics], input[value=diagnostics]")
    revealed = services.reveal_value(dead_letter_id=letter.pk, user=lead, field="diagnostics", reason="test")
    assert f'api_key = "{key}"' in revealed.text


def test_password_that_an_edit_has_added_stays_hidden_after_further_edits(page, fail, admin_user):
    letter = fail("12,50")
    password = secrets.token_hex(6)

    edit(letter, json.dumps({"order": 0, "password": password}), admin_user)
    recover(letter.pk, "ann")
    drain()
    letter.refresh_from_db()
    assert password in str(letter.diagnostics)
    for each in (letter, get_letter_group(letter)):
        response = page.get(each.get_absolute_url())
        assert select(response, ".variables")
        assert password not in response.text

    edit(letter, '{"order": 0}', admin_user)
    assert password not in page.get(letter.get_absolute_url()).text


def test_member_that_the_failing_line_reads_comes_before_the_others(page, fail):
    @handles("shop.Import", max_attempts=1)
    def import_row(_message, depth=0):
        row = dict.fromkeys("abcdef", 1) | {"price": "12,50"}
        return import_row(None, depth + 1) if depth < 9 else Decimal(row["price"])

    for _ in range(5):
        send("shop.Import", {})
    letter = fail()

    report = get_report(page, letter).context["report"]
    names = [row.attribute.removeprefix("variable.import_row.") for row in report.statement]
    assert names == ["depth=9", "row.price=12,50"]
    assert select(page.get(letter.get_absolute_url()), ".trace .text + .variables") == []


def test_report_of_another_service_is_stored_and_the_next_one_clears_it(page):
    worker = RemoteWorker()
    letter = worker.fail(diagnostics={"log": [LINE], "frames": [FRAME]})

    response = page.get(letter.get_absolute_url())
    recover(letter.pk, "ann")
    (recovery,) = worker.claim()
    worker.send(acknowledgement(recovery), failure(token=recovery["token"]))

    assert get_text(response, ".variables").split() == ["raw", '"12,50"']
    assert DeadLetter.objects.values_list("occurrence_count", "diagnostics").get() == (2, None)


@pytest.mark.parametrize(
    "diagnostics",
    [
        "text",
        {"log": {}, "frames": [[], {"line": "x"}]},
        {"log": [LINE | {"time": "never"}, LINE | {"time": "0001-01-01T00:00:00+14:00"}, LINE | {"message": "\x00"}]},
        {
            "log": [LINE | {"message": "é" * 1_999}] * 500,
            "frames": [FRAME | {"variables": {"a": ["é" * 200] * 40}}] * 50,
        },
        {"frames": [FRAME | {"function": "<i>", "variables": {"<i>": 1e300, "\x00": 1, "b": "x" * 999}, "types": 1}]},
    ],
)
def test_malformed_or_oversized_report_still_gives_a_letter(page, diagnostics):
    letter = RemoteWorker().fail(diagnostics=diagnostics)

    response = page.get(letter.get_absolute_url())

    assert len(json.dumps(letter.diagnostics, ensure_ascii=False).encode()) <= 16_000
    assert response.status_code == 200
    assert response.text.count(escape("<i>")) >= response.text.count("<i>")
