"""Web addresses in notes."""

from uuid import uuid4

import pytest

from deadletters.groups import rollup
from deadletters.notes import services as note_services
from deadletters.templatetags.deadletters_notes import note_html
from queues.masking.text import MASK
from tests.support.factories import create_letter, create_run
from tests.support.grouping import get_letter_group
from tests.support.html import get_links, parse, select

URL = "https://help.example/tickets/7?tab=mail&copy=1#top"


@pytest.mark.parametrize(
    ("text", "urls"),
    [
        (f"See {URL}.", [URL]),
        (f"Refunded ({URL}), twice!", [URL]),
        (f"[ticket]({URL})", [URL]),
        (f"{URL},https://a.example/1;http://a.example/2", [URL, "https://a.example/1", "http://a.example/2"]),
        ("https://a.example/?ids=1,2&next=https://b.example", ["https://a.example/?ids=1,2&next=https://b.example"]),
        (f"<{URL}>\nHTTP://jira:8080/A-1", [URL, "HTTP://jira:8080/A-1"]),
        ("https://wiki.example/Tax_(Norway)", ["https://wiki.example/Tax_(Norway)"]),
        ('https://a.example/"onclick="alert(1)', ["https://a.example/"]),
        ('<script>alert(1)</script><a href="javascript:alert(1)">x</a>', []),
        ("javascript:alert(1) data:text/html,x ftp://a.example //a.example www.a.example ann@a.example", []),
        ("https:// https://. http://[x] xhttps://a.example", []),
        ("https://bank.example@evil.example/", []),
        ("https://a.example/\u202egpj.exe", []),
        ("https://a.example/tick… https://a.example/tick...", []),
    ],
)
def test_only_complete_web_addresses_become_links(text, urls):
    html = parse(f"<p>{note_html(text)}</p>").p

    assert get_links(html) == urls
    assert [element.name for element in select(html, "*")] == ["a"] * len(urls)
    assert html.get_text() == text


@pytest.mark.parametrize(
    "url",
    [
        "https://a.example/?token={}&page=2",
        "https://ann:{}@a.example/",
        "https://a.example/?next=%2Flogin%3Fpassword%3D{}",
        'https://a.example/?password="{}"',
    ],
)
def test_address_with_a_secret_stays_masked_text(url):
    secret = uuid4().hex

    html = note_html(f"{url.format(secret)} and {URL}")

    assert secret not in html
    assert MASK in html
    assert get_links(html) == [URL]


def test_address_is_never_linked_in_part():
    text = f"See {URL} today"

    assert {url for limit in range(1, len(text) + 1) for url in get_links(note_html(text, limit))} == {URL}
    assert not get_links(note_html(text, 30))


@pytest.mark.django_db
def test_pages_link_addresses_without_a_referrer(page, operator):
    letter = create_letter(subjects=[("order", "42")])
    rollup.roll_up()
    group, secret = get_letter_group(letter), uuid4().hex
    text = f"{URL} https://a.example/?token={secret}"
    note_services.add_note(dead_letter_id=letter.pk, text=text, user=operator)
    note_services.add_note(group_id=group.pk, text=text, user=operator)
    urls = [each.get_absolute_url() for each in (letter, group, create_run([letter]))]

    for url in (*urls, "/subject/?type=order&id=42", "/search"):
        response = page.get(url)
        assert {(link["href"], *link["rel"]) for link in select(response, ".text a")} == {(URL, "noreferrer")}, url
        assert secret not in response.text
