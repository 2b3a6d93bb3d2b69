"""The header's search and the admin find what users type or copy from a page, but nothing that is masked."""

import json
from uuid import uuid4

import pytest

from deadletters.groups import rollup
from deadletters.letters import search_index
from deadletters.models import DeadLetter, FailureGroup, RecoveryStatus
from deadletters.subjects import listing
from deadletters.web import search
from queues import Subject, Terminal, attribute, handles, send
from tests.support.admin_rows import admin_url
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.grouping import get_letter_group
from tests.support.html import get_links, get_text, select
from tests.web.common.test_site_search import find
from tests.web.notes.test_search import list_texts, note_order

pytestmark = pytest.mark.django_db


def list_subjects(response):
    return [" ".join(get_text(link).split()) for link in select(response, "#subjects .subject")]


def search_admin(client, term, model=DeadLetter):
    rollup.roll_up()
    search_index.update_index()
    return set(client.get(admin_url(model, "changelist"), {"q": term}).context["cl"].result_list)


@pytest.fixture
def fail(handlers):
    """Return a function that sends a message which fails, and returns its letter."""

    @handles("shop.Ship")
    def ship(message):
        raise attribute(Terminal("no"), Subject("person", message.payload.get("password", "nobody")))

    def send_and_fail(payload, stream=None):
        send("shop.Ship", payload, stream=stream)
        drain()
        return DeadLetter.objects.latest("dead_lettered_at")

    return send_and_fail


@pytest.mark.parametrize("status", [RecoveryStatus.PENDING, RecoveryStatus.HELD, RecoveryStatus.RECOVERED])
@pytest.mark.parametrize(
    ("stored", "text"),
    [("AB-77", "order ab-77"), ("Müller", "müller"), ("McÖl-7x", "Order #MCöL-7X"), ("Müller", "mu\u0308ller")],
)
def test_id_in_another_case_is_offered_but_not_opened(page, stored, text, status):
    create_letter(subjects=[("order", stored), ("order", "CD-77")], status=status)

    response = find(page, text)

    assert response.status_code == 200
    assert list_subjects(response) == [f"order {stored}"]


def test_start_of_an_id_matches_in_any_case(page):
    create_letter(subjects=[("customer", "MÜLLER GmbH"), ("customer", "Muller")])

    assert list_subjects(find(page, "müller")) == ["customer MÜLLER GmbH"]


def test_id_in_capitals_is_found_beyond_the_subjects_that_are_scanned(page, monkeypatch):
    monkeypatch.setattr(listing, "SCAN_LIMIT", 0)
    create_letter(subjects=[("order", "AB-77")])

    assert list_subjects(find(page, "ab-77")) == ["order AB-77"]


def test_ids_that_differ_in_case_stay_two_subjects(page, admin_client):
    lower, _upper = (create_letter(subjects=[("order", subject_id)]) for subject_id in ("ab-77", "AB-77"))

    assert find(page, "order ab-77").url == "/subject/?type=order&id=ab-77"
    assert sorted(list_subjects(find(page, "order Ab-77"))) == ["order AB-77", "order ab-77"]
    assert search_admin(admin_client, "order ab-77") == {lower}


def test_masked_id_is_not_found_in_another_case(page, admin_client, settings, fail):
    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"ACCT-\d{6}"]}
    create_letter(subjects=[("order", "ACCT-123456")])
    fail({"password": (secret := f"Z{uuid4().hex[:12].upper()}")})

    for guess in ("acct-123456", "order acct-123456", "acct-123", secret.lower(), secret.lower()[:6]):
        assert select(find(page, guess), ".empty-state"), guess
        assert not search_admin(admin_client, guess), guess


def test_group_is_found_by_its_title_with_its_code(page):
    letter = create_letter(error="requests.HTTPError: 503 Server Error: Service Unavailable for url: https://a.example")
    create_letter(error="ValueError: 503")
    find(page, "")
    group = get_letter_group(letter)
    assert "[" in group.title

    for text in (group.title, f"{group.title}: {group.sample_message}", "unavailable httperror"):
        assert get_links(find(page, text), "#groups tbody a")[0] == group.get_absolute_url(), text
        assert len(select(find(page, text), "#groups tbody tr")) == 1


def test_group_is_not_found_by_text_that_a_new_rule_masks(page, settings):
    create_letter(error="ValueError: no account ACCT-123456")
    assert select(find(page, "ACCT-12 valueerror"), "#groups")

    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"ACCT-\d{6}"]}

    assert not select(page.get("/search", {"q": "ACCT-12 valueerror"}), "#groups")
    assert not select(find(page, "ACCT-12 valueerror"), "#groups")


def test_letter_is_found_by_the_name_of_its_stream(page, fail):
    letter = fail({}, "basket-7")
    fail({}, "basket-8")

    assert find(page, "basket-7").url == letter.get_absolute_url()


def test_long_stream_links_to_all_its_letters(page, fail, monkeypatch):
    monkeypatch.setattr(search, "MAX_ROWS", 2)
    stream_id = fail({}, "basket-7").stream_id
    letters = [create_letter(stream_id=stream_id) for _ in range(2)]

    (url,) = get_links(find(page, "basket-7"), "#letters .section-head a")

    assert all(str(letter.pk) in page.get(url).text for letter in letters)


def test_stream_whose_name_has_a_masked_value_is_not_found(page, fail):
    secret = f"z{uuid4().hex[:12]}"
    fail({"password": secret}, f"login-{secret}")

    assert select(find(page, f"login-{secret}"), ".empty-state")


@pytest.mark.parametrize(
    ("text", "is_found"),
    [
        ('"refunded by hand"', True),
        ("“Refunded by”", True),
        ('called "by  hand"', True),
        ('"hand (50%)."', True),
        ('"hand by"', False),
        ('"refunded b."', False),
        ('"refunded', True),
        ('""', False),
    ],
)
def test_phrase_in_quotes_must_occur_in_a_note_as_a_whole(page, operator, text, is_found):
    note_order(operator, "Called. Refunded by\nhand (50%).")

    assert bool(list_texts(find(page, text))) is is_found


def test_error_and_subject_are_found_in_quotes(page):
    letter = create_letter(error='KeyError: no key "card" in cart', subjects=[("order", "7")])

    for text in ('"no key"', 'key "card" in'):
        assert str(letter.pk) in page.get(find(page, text).url).text
    assert find(page, '"order 7"').url == "/subject/?type=order&id=7"


def test_admin_finds_the_words_of_an_error_in_any_order(admin_client):
    secret = f"z{uuid4().hex[:12]}"
    error = f"shop.GatewayError: the login {secret} was refused"
    letter = create_letter(error=error, payload=json.dumps({"password": secret}))
    create_letter(error="shop.GatewayError: timeout")

    assert (
        search_admin(admin_client, "gatewayerror login") == search_admin(admin_client, "LOGIN gatewayerror") == {letter}
    )
    assert not search_admin(admin_client, f"gatewayerror {secret[:5]}")


@pytest.mark.parametrize("task", ["shop.Send", "shop." + "very_long." * 20 + "Send"])
def test_admin_finds_a_letter_by_the_title_of_its_page(admin_client, task):
    letter = create_letter(message_type=task, subjects=[("order", "42")])
    create_letter(message_type="shop.Pack", subjects=[("order", "42")])
    create_letter(message_type=task, subjects=[("order", "43")])
    title = get_text(admin_client.get(admin_url(DeadLetter, "change", letter.pk)), "#content h1")

    assert search_admin(admin_client, title) == {letter}


def test_admin_finds_an_owner_in_any_case_unless_it_is_masked(admin_client, settings):
    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"ACCT-\d{6}"]}
    letter, masked = create_letter(error="KeyError: 1"), create_letter(error="OSError: 2")
    rollup.roll_up()
    for row, owner in ((letter, "Özlem"), (masked, "ACCT-123456")):
        DeadLetter.objects.filter(pk=row.pk).update(owner=owner)
        FailureGroup.objects.filter(pk=get_letter_group(row).pk).update(owner=owner)

    assert search_admin(admin_client, "öZLEM") == {letter}
    assert search_admin(admin_client, "öZLEM", FailureGroup) == {get_letter_group(letter)}
    assert not search_admin(admin_client, "acct-123456")
    assert not search_admin(admin_client, "acct-123456", FailureGroup)


@pytest.mark.parametrize("term", ['"login failed"', "“login failed” shop", '"GatewayError: login"', '"login"'])
def test_admin_finds_a_quoted_phrase(admin_client, term):
    letter = create_letter(error="GatewayError: login failed for shop")
    create_letter(error="ValueError: no address")

    assert search_admin(admin_client, term) == {letter}
    assert search_admin(admin_client, term, FailureGroup) == {get_letter_group(letter)}
