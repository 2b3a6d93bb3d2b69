"""A value that a page shows can be typed into the search of the header or of the list."""

from datetime import UTC, datetime, timedelta
from urllib.parse import parse_qsl, urlsplit

import pytest
from django.utils import timezone

from deadletters.base.filters import GroupFilter, LetterFilter, RunFilter
from deadletters.base.filters.fields import ChoiceField
from deadletters.base.filters.search import SEARCH_FIELDS, parse_search
from deadletters.groups import rollup
from deadletters.letters import search_index
from deadletters.models import RecoveryStatus
from tests.support.factories import create_letter
from tests.support.html import get_links, select

pytestmark = pytest.mark.django_db


def search_header(client, text):
    rollup.roll_up()
    search_index.update_index()
    return client.get("/search", {"q": text}, follow=True)


def get_terms(response):
    url = urlsplit(response.redirect_chain[-1][0])
    assert url.path == "/letters/"
    return dict(parse_qsl(url.query))


@pytest.mark.parametrize(
    ("text", "terms"),
    [
        ("status:held", {"status": "held"}),
        ("task:shop.Pay declined", {"type": "shop.Pay", "q": "declined"}),
        ("declined status:held", {"status": "held", "q": "declined"}),
    ],
)
def test_filter_in_the_header_opens_the_list(page, text, terms):
    assert get_terms(search_header(page, text)) == terms


def test_invalid_filter_in_the_header_is_explained(page):
    assert select(search_header(page, "status:hled"), "#search-error")


def test_error_or_subject_that_looks_like_a_filter_is_still_found(page):
    letter = create_letter(error="ValueError: bad status:held", subjects=[("task", "7")])

    assert str(letter.pk) in search_header(page, "ValueError: bad status:held").text
    assert search_header(page, "task:7").redirect_chain[-1][0] == "/subject/?type=task&id=7"


def test_every_label_of_a_choice_can_be_typed():
    for name, field in SEARCH_FIELDS.items():
        for value in field.suggestions if name not in ("since", "until") else ():
            parsed = parse_search(f"{name}:{field.display(value)} timeout")
            assert (field.display(getattr(parsed, name)), parsed.q) == (field.display(value), "timeout")


@pytest.mark.parametrize("filter_class", [LetterFilter, GroupFilter, RunFilter])
def test_labels_are_accepted_as_parameters_too(filter_class):
    for name, field in filter_class.get_term_fields().items():
        for value in field.choices if isinstance(field, ChoiceField) else ():
            parsed = filter_class.parse({name: field.display(value)})
            assert field.display(getattr(parsed, name)) == field.display(value)


def test_unconfirmed_status_lists_its_letters(page):
    letter = create_letter(status=RecoveryStatus.REDELIVERED)

    assert str(letter.pk) in page.get("/letters/", {"search": "status:unconfirmed"}, follow=True).text


@pytest.mark.parametrize(
    "text",
    [
        "2027-01-05 06:00",
        "2027-01-05 6:00",
        "2027-01-05 06:00 IST",
        "2027-01-05 00:30:00 UTC",
        "2027-01-05 06:00 (00:30 UTC)",
        "Jan 5, 2027, 06:00:00 GMT+5:30",
        "4 Jan 2027, 19:30:00 GMT-5",
    ],
)
def test_printed_time_needs_no_quotes(text):
    with timezone.override("Asia/Kolkata"):
        filters = parse_search(f"since:{text} declined")

    assert filters.times(timezone.now())[0] == datetime(2027, 1, 5, 0, 30, tzinfo=UTC)
    assert filters.q == "declined"


@pytest.mark.parametrize(("text", "age"), [("5 min ago", 5), ("2 h ago", 120), ("1 day ago", 1440)])
def test_printed_age_needs_no_quotes(text, age):
    now = timezone.now()

    assert parse_search(f"until:{text}").times(now)[1] == now - timedelta(minutes=age)


@pytest.mark.parametrize(
    ("text", "rest"),
    [
        ("since:2027-01-05 1042", "1042"),
        ("status:open up", "up"),
        ("subject:order:7 42", "42"),
        ("since:1h 06:00", "06:00"),
    ],
)
def test_other_words_after_a_filter_stay_text(text, rest):
    assert parse_search(text).q == rest


def test_subject_whose_type_has_a_space_is_not_split_again():
    assert parse_search('subject:"sales order:1"').terms == {"subject": "sales order:1"}


def test_printed_subject_and_short_commit_can_be_typed(page):
    commit = "3f9a0c1d" * 5
    create_letter(generation=commit)

    response = search_header(page, "subject:order 7 build:3f9a0c1")

    assert get_terms(response) == {"subject": "order:7", "generation": commit}


@pytest.mark.parametrize(
    ("text", "query"),
    [
        ("task:SendReceipt", "?type=shop.SendReceipt"),
        ("task:sendreciept", "?type=shop.SendReceipt"),
        ("owner:Anne", "?owner=anne"),
        ("status:open order 7", "?status=open&subject=order%3A7"),
    ],
)
def test_name_that_matches_nothing_suggests_the_nearest(page, text, query):
    create_letter(message_type="shop.SendReceipt", owner="anne", subjects=[("order", "7")])
    create_letter(message_type="shop.Pay")

    assert get_links(search_header(page, text), "[data-nearest] a") == [query]


@pytest.mark.parametrize("text", ["status:held task:shop.Pay", "task:zzz", "task:amqp://shop:hunter2hunter@broker"])
def test_known_unlike_and_secret_names_get_no_suggestion(page, text):
    create_letter(message_type="shop.Pay")
    create_letter(message_type="amqp://shop:hunter2hunter2@broker")

    assert not select(search_header(page, text), "[data-nearest]")


def test_order_number_that_its_own_error_quotes_opens_the_order(page):
    create_letter(error="LookupError: no order 87372", subjects=[("order", "87372")])
    assert search_header(page, "87372").redirect_chain[-1][0] == "/subject/?type=order&id=87372"

    other = create_letter(error="LookupError: no invoice 87372")
    response = search_header(page, "87372")
    assert len(select(response, "#subjects [data-row]")) == 1
    assert [link.partition("?")[0] for link in get_links(response, "#letters .cell-title")] == [
        other.get_absolute_url()
    ]
