"""Masking secrets in JSON values and free text."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from deadletters.common.json_text import MAX_DEPTH
from deadletters.common.text import excerpt, excerpt_ends, truncate
from queues.conf import QueueSettings
from queues.core.exceptions import InvalidSetting
from queues.masking.documents import mask
from queues.masking.text import MASK, TOO_COMPLEX, Budget, is_secret, mask_and_truncate, mask_subject, mask_text

SECRET = "hunter2-s3cr3t"


@pytest.mark.parametrize(
    "key",
    ["password", "Password", "DB_PASSWORD", "user-password", "userPassword", "access_token", "accessToken", "X-Api-Key",
     "apiKey", "Authorization", "Proxy-Authorization", "Set-Cookie", "cvv", "client_secret", "privateKey", "IBAN",
     "DBPassword", "JWTToken", "stripeAPIKey", "DBPASSWORD", "adminpassword", "PHPSESSIONID", "new_password1", "cvv2",
     "user[password]", "user.password", "user password", "password?", "passwords", "accessTokens", "cookies",
     "password_confirmation", "csrfmiddlewaretoken", "X-CSRFToken", "jwt", "pin", "auth"],
)  # fmt: skip
def test_secret_key_is_recognised(key: str) -> None:
    assert is_secret(key)


@pytest.mark.parametrize(
    "key",
    ["passwordless", "tokens_used", "max_tokens", "company", "span", "author", "cookies_enabled", "id", "", "_", "42",
     "pinned", "shipping", "spans", "laptop", "secretary", "password_changed_at"],
)  # fmt: skip
def test_similar_key_is_not_secret(key: str) -> None:
    assert not is_secret(key)


def test_mask_replaces_whole_value() -> None:
    assert mask({"card_number": 4111, "token": {"a": [1]}, "cvv": 0}) == {
        "card_number": MASK,
        "token": MASK,
        "cvv": MASK,
    }


def test_mask_preserves_other_values() -> None:
    value = {"order": 9007199254740993, "lines": [{"sku": "a", "price": 1.5, "gift": True, "note": None}]}

    assert mask(value) == value


@given(st.lists(st.sampled_from(["list", "map"]), max_size=90))
@settings(max_examples=30)
def test_mask_finds_nested_secret(shape: list[str]) -> None:
    value: Any = {"api_key": SECRET, "note": f"password={SECRET}"}
    for kind in shape:
        value = [value] if kind == "list" else {"inner": value}

    assert SECRET not in str(mask(value))


@pytest.mark.parametrize("deeper", [lambda inner: [inner], lambda inner: {"in": inner}])
def test_mask_hides_values_beyond_max_depth(deeper: Callable[[Any], Any]) -> None:
    value: Any = SECRET
    for _ in range(MAX_DEPTH + 10):
        value = deeper(value)

    assert SECRET not in str(mask(value))


def test_configured_keys_extend_the_built_in_keys(settings) -> None:
    settings.QUEUES = {**settings.QUEUES, "MASK_KEYS": ["shoeSize"]}

    assert mask({"shoe_size": 43, "password": "x", "size": 1}) == {"shoe_size": MASK, "password": MASK, "size": 1}
    assert mask_text("invalid Shoe-Size: 43") == f"invalid Shoe-Size: {MASK}"


def test_configured_patterns_are_masked_in_strings(settings) -> None:
    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"ACCT-\d{6}"]}

    assert mask({"note": "close ACCT-123456 now"}) == {"note": f"close {MASK} now"}


@pytest.mark.parametrize(
    "options",
    [{"mask_keys": "tax_id"}, {"mask_keys": ["42"]}, {"mask_patterns": ["("]}, {"mask_patterns": ["a*"]}],
)
def test_invalid_masking_settings_are_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidSetting):
        QueueSettings(**options)


@pytest.mark.parametrize(
    "text",
    [
        f"Bearer {SECRET}",
        f"Authorization: Bearer {SECRET}",
        f"authorization: Basic {SECRET}",
        f"postgres://shop:{SECRET}@db.example/shop",
        f"redis://:{SECRET}@cache:6379/0",
        f"amqp://shop:pass@{SECRET}@broker//",
        f"https://api.example/pay?token={SECRET}&order=42",
        f"password={SECRET}",
        f"DB_PASSWORD = {SECRET}",
        f"userPassword: {SECRET}",
        f'{{"password": "{SECRET}", "order": 42}}',
        f'{{"password": "a \\" {SECRET}", "order": 42}}',
        f"{{'api_key': '{SECRET}'}}",
        f'{{\\"api_key\\": \\"{SECRET}\\"}}',
        f'{{"password": "{SECRET}… (truncated, 9,000 characters)',
        f"Cookie: theme=dark; session={SECRET}",
        f"Set-Cookie: {SECRET}; Path=/",
        f'Cookie: theme="dark"; session="{SECRET}"',
        f"Authorization: Digest username=shop, response={SECRET}",
        f'authorization: Token token="{SECRET}", nonce="x"',
        f"<QueryDict: {{'username': ['bob'], 'password': ['{SECRET}']}}>",
        f'"tokens": 2, "access_tokens": ["a", "{SECRET}"]',
        f'"credentials": {{"user": "shop", "key": "{SECRET}"}}',
        f'"credentials": {{"user": {{"id": 7}}, "key": "{SECRET}"}}',
        f"password=('a]', \"{SECRET}\")",
        f"password=[['{SECRET}']",
        f"password=['{SECRET}",
        f'{{"password"=>"{SECRET}", "order"=>42}}',
        f"password := {SECRET}",
        f"user[password]={SECRET}&order=42",
        f'headers["X-Api-Key"] = "{SECRET}"',
        f"DBPassword={SECRET}",
        f"DB_PASSWORD1={SECRET}",
        f"PGPASSWORD={SECRET}",
        f'password="two parts"{SECRET}',
        f'bearer password="{SECRET}"',
        f'<wsse:Password Type="PasswordText">{SECRET}</wsse:Password>',
        f"<api_key>{SECRET}</api_key>",
        f"https://{SECRET}{SECRET}@github.example/shop.git",
        f"-----BEGIN RSA PRIVATE KEY-----\nMII\n{SECRET}\n-----END RSA PRIVATE KEY-----",
        f"-----BEGIN PRIVATE KEY-----\\n{SECRET}… (truncated, 9,000 characters)",
        f"got eyJhbGciOiJIUzI1NiJ9.{SECRET}eyJzdWIiOiI0MiJ9.abc back",
        f"x-eyJhbGciOiJIUzI1NiJ9.{SECRET}.abc",
        f"{{'password': b'{SECRET}'}}",
        f"{{b'token': bytearray(b'a {SECRET}')}}",
        f"https://shop.blob.example/a?sv=1&sig={SECRET}",
        f"AccountName=shop;AccountKey={SECRET}==;",
        f'[{{"name":"password","value":"{SECRET}"}}]',
        f'{{"value": [{{"Value": "{SECRET}", "Key": "DB_PASSWORD"}}]}}',
        f"- name: API_KEY\n  value: {SECRET}",
        f'<add key="ApiKey" value="{SECRET}"/>',
        f"DETAIL:  Key (token)=({SECRET}) already exists.",
        f"Key (lower(api_key::text), user_id)=(a) {SECRET}, 7) already exists.",
        f'Subject("api_key", "{SECRET}")',
        f"Subject(type='api_key', id='{SECRET}')",
        f"[(b'x-api-key', b'{SECRET}')]",
        f"postgres://shop:{SECRET}",
        f"postgres://shop:{SECRET}… (truncated, 9,000 characters)",
        f"<password>{SECRET}… (truncated, 9,000 characters)",
    ],
)
def test_mask_text_hides_secret(text: str) -> None:
    masked = mask_text(text)

    assert SECRET not in masked
    assert MASK in masked


@pytest.mark.parametrize(
    "text",
    [
        "card declined: do not honour",
        "token bucket is full",
        "https://api.example:8443/orders/42?page=2",
        "bob@example.com asked",
        '{"order": 42, "author": "bob"}',
        "KeyError: 'company'",
        "next=%2Forders%3Fpage%3D2%26q%3Dcaf%C3%A9 is 100% valid",
        "auth: connection refused",
        "the pin: pulled",
        "cannot reach 'redis://cache:6379'",
        "cannot reach http://[::1]:8000",
        "Key (order_id)=(42) already exists.",
        '[{"name": "token"}, {"name": "colour", "value": "red"}]',
        "<Order object at 0x7f3a> has <token/>",
        "postgres://shop@db.example/shop",
        "-----BEGIN CERTIFICATE-----\nMII\n-----END CERTIFICATE-----",
        '{"shipping": {"cost": 7}, "spans": [1]}',
    ],
)
def test_mask_text_preserves_harmless_text(text: str) -> None:
    assert mask_text(text) == text


def test_mask_text_preserves_surrounding_text() -> None:
    masked = mask_text(f'{{"password": "{SECRET}", "order": 42}} at https://shop:{SECRET}@db/x?y=1')

    assert masked == f'{{"password": {MASK}, "order": 42}} at https://shop:{MASK}@db/x?y=1'


def test_mask_text_preserves_closing_parenthesis() -> None:
    assert mask_text(f"charge(token='{SECRET}') failed") == f"charge(token={MASK}) failed"


PATHOLOGICAL = ["a", "a_", "password ", 'password="', "://", "://a:", "token  ", "eyJaaaaaaaa.", "\\", "password=[",
        "['", "<a",
        "<a:", "<token ", "<token>a", 'cookie:="', "-----BEGIN PRIVATE KEY-----", "token::", 'password=\\"', "secret]",
        "authorization: basic =", "bearer  ", "\n", "password={'a':", "••••••", "aA", "eyJ-", "-", " ", "Key (",
        "Key (a)=(", "('token", "name=token value=[", "value=", "://a:1", "token=a(", "%25", "%20 ",
        "token%3D"]  # fmt: skip


@pytest.mark.parametrize("part", PATHOLOGICAL)
@pytest.mark.parametrize("start", ["token", "password=["])
def test_mask_text_handles_pathological_input(start: str, part: str) -> None:
    """A quadratic pattern takes minutes here."""
    assert len(mask_text(start + part * (64_000 // len(part)))) > 0


# --- property tests


PIECES = st.sampled_from(
    ["password", "apiKey", "Cookie", "authorization", "pin", "bearer ", "basic ", "token", "order", "://", "@", "42",
     "=", ":", "=>", ": ", " ", "\n", '"', "'", "\\", "[", "]", "{", "}", "(", ")", "<", ">", "</", ",", ";", "&", "/",
     "eyJhbGciOiJI.eyJzdWIiOi.x", "-----BEGIN PRIVATE KEY-----", "-----END PRIVATE KEY-----", MASK, SECRET, "é"]
)  # fmt: skip


@given(st.lists(PIECES, max_size=14).map("".join))
@example('://password://"@')
@settings(max_examples=150)
def test_mask_text_is_idempotent(text: str) -> None:
    masked = mask_text(text)

    assert mask_text(masked) == masked


KEYS = st.sampled_from(["password", "X-Api-Key", "accessToken", "cvv", "order", "note", "lines"])
TEXTS = st.sampled_from(
    [
        f"password={SECRET}",
        f"https://shop:{SECRET}@db/",
        f"Bearer {SECRET}",
        "an ordinary note",
        f'{{"pwd":"{SECRET}"}}',
    ]
)
TREES = st.recursive(
    st.one_of(st.none(), st.integers(), TEXTS),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(KEYS, inner, max_size=4),
    max_leaves=12,
)


def plant_secrets(value: Any, key: str = "") -> Any:
    """Insert SECRET under every secret key."""
    if is_secret(key):
        return {"inner": [SECRET, value]}
    if isinstance(value, dict):
        return {name: plant_secrets(inner, name) for name, inner in value.items()}
    return [plant_secrets(inner) for inner in value] if isinstance(value, list) else value


@given(TREES)
@settings(max_examples=100)
def test_mask_hides_all_secrets_in_one_pass(tree: Any) -> None:
    masked = mask(plant_secrets(tree))

    assert SECRET not in str(masked)
    assert mask(masked) == masked


@given(TREES)
def test_mask_preserves_structure(tree: Any) -> None:
    def shape(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: None if is_secret(name) else shape(inner) for name, inner in value.items()}
        return [shape(inner) for inner in value] if isinstance(value, list) else None

    assert shape(mask(tree)) == shape(tree)


@pytest.mark.parametrize("key", ["Paſſword", "toKen", "PİN_token", "APİ-TOKEN"])
def test_key_with_unicode_case_variants_is_masked(key: str) -> None:
    assert SECRET not in mask_text(f"{key}={SECRET}")


def test_repeated_token_prefix_is_scanned_once() -> None:
    """A quadratic pattern takes minutes here."""
    text = "eyJ-" * 100_000

    assert mask_text(text) == text


@pytest.mark.parametrize(
    "value", [{"name": "password", "value": SECRET}, {"id": SECRET, "type": "api_key"}, ["Authorization", SECRET]]
)
def test_mask_hides_value_named_by_sibling(value: Any) -> None:
    assert str(mask([value])) == str([value]).replace(SECRET, MASK)


def test_subject_id_is_masked_by_type() -> None:
    assert mask_subject("api_key", SECRET) == MASK
    assert mask_subject("order", "42") == "42"


@pytest.mark.parametrize("text", ["amqp://shop:ZZZZZZZZZZ@broker/orders", f"https://{'Z' * 30}@git.example/shop"])
def test_truncation_never_exposes_part_of_a_secret(text: str) -> None:
    for limit in range(len(text) + 1):
        assert "Z" not in mask_and_truncate(text, limit)
        assert "Z" not in mask_text(truncate(text, limit))


@pytest.mark.parametrize(
    "text",
    ["upload --password hunter2 --verbose", "Command '['upload', '--api-key', 'hunter2', '--verbose']' returned 1"],
)
def test_secret_command_line_option_is_masked(text: str) -> None:
    masked = mask_text(text)

    assert "hunter2" not in masked
    assert "--verbose" in masked
    assert mask_text(masked) == masked


def test_secret_option_without_a_value_masks_nothing() -> None:
    assert mask_text("psql --password --host db") == "psql --password --host db"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("next=%2Flogin%3Fpassword%3Dabc123%26x%3D1&page=2", f"next=%2Flogin%3Fpassword%3D{MASK}&page=2"),
        ("GET /?next=%2f%c3%a9%3ftoken%3dabc%20123 failed", f"GET /?next=%2f%c3%a9%3ftoken%3d{MASK} failed"),
        ("next=%252F%253Fsig%253Dabc123", f"next=%252F%253Fsig%253D{MASK}"),
        ("user%5Bpassword%5D=abc123&page=2", f"user%5Bpassword%5D={MASK}&page=2"),
        ("q=%7B%22api_key%22%3A%22abc123%22%7D", f"q=%7B%22api_key%22%3A{MASK}"),
        ("db=redis%3A%2F%2Fshop%3Aabc123%40cache", f"db=redis%3A%2F%2Fshop%3A{MASK}"),
    ],
)
def test_percent_encoded_secret_is_masked(text: str, expected: str) -> None:
    assert mask_text(text) == expected
    assert mask_text(expected) == expected


@pytest.mark.parametrize(
    "number",
    ["4111111111111111", "4111 1111 1111 1111", "5555-5555-5555-4444", "2223003122003222", "3782 822463 10005"],
)
def test_card_number_is_masked_without_a_field_name(number: str) -> None:
    assert mask_text(f"Declined {number}.") == f"Declined {MASK}."


@pytest.mark.parametrize(
    "text",
    [
        "order 4111111111111112",  # The check digit is wrong.
        "at 1766696400000005",  # No card starts with 1.
        "ratio 0.4111111111111111",
        "id 41111111111111110",
        "id 00000000-4111-1111-1111-1111-0000",
    ],
)
def test_other_long_numbers_are_not_masked(text: str) -> None:
    assert mask_text(text) == text


@pytest.mark.parametrize(
    "text",
    [
        "-----BEGIN " + "PRIVATE KEY-----\n" + f"{SECRET}\n" * 5,
        f'{{\n  "auth": {{\n    "user": "bob",\n    "x": "{SECRET}"\n  }}\n}}',
        f"amqp://shop:{SECRET}@broker/",
        f"shop:{SECRET}@tcp(db)/shop",
        "ghp" + "_hunter2" + "aB3" * 10,
    ],
    ids=["private key", "indented JSON", "URL", "DSN", "vendor key"],
)
def test_secret_is_masked_wherever_its_text_was_truncated_before_it_was_stored(text: str) -> None:
    for length in range(1, len(text) + 1):
        stored = [excerpt(f"{text} and more", length)]
        stored += (excerpt_ends(padding * 500 + text, 2 * length) for padding in ("x\n", "x "))
        for masked in map(mask_text, stored):
            assert "hunter2" not in masked
            assert mask_text(masked) == masked


def test_frames_after_a_truncated_middle_stay_readable() -> None:
    end = '  File "shop/tasks.py", line 7, in charge\n    pay(order)\nKeyError: 42'

    assert mask_text(excerpt_ends("    retry()\n" * 100 + end, 300)).endswith(f"{MASK}\n{end}")


@pytest.mark.parametrize(
    "text", ["a\x00pin={}", "a\rpin={}", "\x1b[36mpassword\x1b[0m=\x1b[35m{}\x1b[0m", "\x1b[31mxoxb-{}"]
)
def test_colours_and_escaped_controls_do_not_hide_a_name_or_prefix(text: str) -> None:
    text = text.format(SECRET)

    assert SECRET not in mask_text(text) + mask_text(excerpt(text, 100))


def test_text_that_is_too_costly_to_examine_is_hidden() -> None:
    frame = '  File "django/contrib/auth/tokens.py", line 7, in check_token\n    key = get_session_key(request)\n'
    traceback = f"{frame * 300}ValueError: /pay?to=a%20b&password="

    assert mask_text(traceback + SECRET) == traceback + MASK
    assert mask_text("pw pw pw%41 " * 5_000) == TOO_COMPLEX
    assert mask_and_truncate("pw pw pw%41 " * 5_000, 5_000).startswith(TOO_COMPLEX)


def test_texts_can_share_a_budget() -> None:
    budget = Budget(1_000)

    assert [mask_text("pw " * 10, budget) for _ in range(2)] == ["pw " * 10, TOO_COMPLEX]
    assert mask_text("order 42", budget) == "order 42"


@pytest.mark.parametrize(
    "prefix",
    ["$2", "$2y", "$1", "$5", "$7", "$y", "$apr1", "$argon2i", "$scrypt", "$pbkdf2-sha256", "$P", "$H", "$S", "scrypt",
     "scrypt:1:2:", "PBKDF2:SHA256:600", "sha1", "MD5"],
)  # fmt: skip
def test_password_hash_is_masked_among_java_frames(prefix: str) -> None:
    frame = "\tat shop.Container$Consumer.run(Container.java:1)"

    assert mask_text(f"{frame}\nbad row {prefix}${'ab' * 15}\n{frame}") == f"{frame}\nbad row {MASK}\n{frame}"


def test_word_that_was_shown_before_is_masked_after_an_escaped_line_break() -> None:
    word = "nghp_" + "Ab1" * 12

    assert mask_text(f"a {word}") == f"a {word}"
    assert mask_text(f"a\\{word}") == f"a\\n{MASK}"


def test_text_that_was_shown_before_is_masked_by_new_rules_and_known_secrets(settings: Any) -> None:
    assert mask_text("ACCT-1") == "ACCT-1"
    assert mask_text("ACCT-1", known=[(0, 6)]) == MASK

    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"ACCT-\d"]}

    assert mask_text("ACCT-1") == MASK


def test_text_that_was_shown_before_still_spends_its_budget() -> None:
    assert mask_text("the password expired") == "the password expired"
    assert mask_text("the password expired", Budget(1)) == TOO_COMPLEX
