"""Replacing the variable data in error messages with placeholders."""

import uuid
from collections.abc import Callable, Iterator
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from deadletters.contents.errors.normalize import MAX_MESSAGE_LENGTH, MAX_PATTERN_LENGTH, normalize_message


def _uuid(rng: Random) -> str:
    return str(uuid.UUID(int=rng.getrandbits(128)))


def _time(rng: Random) -> str:
    day = f"{rng.randint(1970, 2040)}-{rng.randint(1, 12):02}-{rng.randint(1, 28):02}"
    zone = rng.choice(["", "Z", "+00:00", "-0530", " UTC"])
    clock = f"{rng.randint(0, 23):02}:{rng.randint(0, 59):02}:{rng.randint(0, 59):02}"
    return rng.choice([day, f"{day}T{clock}{zone}", f"{day} {clock}.{rng.randint(0, 999999):06}{zone}"])


def _mail_time(rng: Random) -> str:
    day = rng.choice(["Mon", "Tue", "Sun"])
    return f"{day}, {rng.randint(1, 28):02} {rng.choice(['Jan', 'May', 'September'])} 2026 10:00:00 GMT"


def _localised(rng: Random) -> str:
    english = f"{rng.randint(0, 10**9) / 100:,.2f}"
    german = english.translate(str.maketrans(",.", ".,"))
    grouped = [english.replace(",", space) for space in (" ", "\u00a0", "\u202f", "’", "'", "")]
    arabic = english.translate(str.maketrans("0123456789,.", "٠١٢٣٤٥٦٧٨٩٬٫"))
    return rng.choice([english, german, arabic, f"{rng.randint(1, 99)},34,567.8", *grouped])


def _keys(rng: Random) -> list[str]:
    return rng.sample(["id", "sku", "price", "tags", "note", "customer's"], rng.randint(1, 6))


def _set(rng: Random) -> str:
    return "{" + ", ".join(map(repr, _keys(rng))) + "}"


def _path(rng: Random) -> str:
    name = "".join(rng.choices("abcdefghijklmnopqrstuvwxyz_0123456789", k=8))
    return rng.choice([f"/tmp/tmp{name}/in.csv", f"/var/folders/{name}/T/x", rf"C:\Temp\{name}\in.csv", f"~/{name}/y"])


GENERATORS: dict[str, Callable[[Random], str]] = {
    "uuid": _uuid,
    "uuid without hyphens": lambda rng: _uuid(rng).replace("-", ""),
    "integer": lambda rng: str(rng.randint(-5, 10 ** rng.randint(1, 30))),
    "decimal": lambda rng: f"{rng.random() * 10 ** rng.randint(-9, 9)}",
    "localised number": _localised,
    "number with a unit": lambda rng: f"{rng.randint(1, 9000)}{rng.choice(['ms', 's', 'KB', '%', 'min', ''])}",
    "short hexadecimal": lambda rng: f"{rng.getrandbits(32):08x}",
    "long hexadecimal": lambda rng: f"{rng.getrandbits(160):040X}",
    "address in memory": lambda rng: f"0x{rng.getrandbits(44):x}",
    "object": lambda rng: f"<Order object at 0x{rng.getrandbits(44):x}>",
    "model": lambda rng: f"<Order: of {rng.choice(['Ann', 'Bob & Co', 'ü'])}>",
    "time": _time,
    "time of mail": _mail_time,
    "duration": lambda rng: rng.choice(["", "1 day, ", "12 days, "]) + f"{rng.randint(0, 23)}:05:09",
    "e-mail": lambda rng: rng.choice(["ann@x.org", "bob.b+tag@mail.example.co.uk", "ü_1@host"]),
    "url": lambda rng: f"https://u:p@{rng.choice(['x.org', '[::1]:80'])}/a/{rng.random()}?q={rng.random()}#f",
    "ip 4": lambda rng: ".".join(str(rng.randint(0, 255)) for _ in range(4)) + rng.choice(["", ":80", "/24"]),
    "ip 6": lambda rng: rng.choice(["::1", "fe80::1%eth0", "2001:db8:0:0:1:0:0:1", "2001:db8::ff00:42:8329"]),
    "path": _path,
    "quoted": lambda rng: repr(rng.choice(["a", "two words", "it's", 'say "x"', "[", "a, b", "\n", "", "{x"])),
    "typographically quoted": lambda rng: rng.choice(["“a b”", "«1»", "„x“", "‘y’", "`z`"]),
    "set": _set,
    "list": lambda rng: str([[rng.random()] * rng.randint(0, 3), {"a": _keys(rng)}]),
    "mapping": lambda rng: str({key: rng.random() for key in _keys(rng)}),
    "tuple": lambda rng: str(tuple(rng.random() for _ in range(rng.randint(1, 4)))),
    "some ids": lambda rng: ", ".join(str(rng.randint(1, 999)) for _ in range(rng.randint(1, 5))),
    "ids of several kinds": lambda rng: ", ".join(rng.choices(["7", "a7f3", "ord-5", "1.5"], k=rng.randint(1, 5))),
    "quoted, with an apostrophe": lambda rng: rng.choice(["'it's fine'", "'no'", "'don't'"]),
    "opaque id": lambda rng: "ch_" + "".join(rng.choices("abcdefXYZ", k=8)) + str(rng.randint(1, 9)),
    "number of an order": lambda rng: f"ORD-{rng.randint(2000, 2030)}-{rng.randint(1, 99999):06}",
}


@pytest.mark.parametrize("kind", GENERATORS)
def test_variable_data_inside_message_is_replaced(kind: str) -> None:
    rng = Random(kind)

    keys = {normalize_message(f"cannot charge {GENERATORS[kind](rng)} for the order").key for _ in range(200)}

    assert len(keys) == 1
    (pattern,) = keys
    assert pattern.startswith("cannot charge ")
    assert pattern.endswith(" for the order")


@pytest.mark.parametrize("kind", GENERATORS)
def test_variable_data_at_end_of_message_is_replaced(kind: str) -> None:
    rng = Random(kind)

    keys = {normalize_message(f"no such order: {GENERATORS[kind](rng)}").key for _ in range(200)}

    assert len(keys) == 1


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("no funds", "no such card"),
        ("order 5 is late", "order 5 is gone"),
        ("cannot open '/tmp/x'", "cannot close '/tmp/x'"),
        ("<Order object at 0x1> is odd", "<Invoice object at 0x1> is odd"),
        ("it can't be that it won't", "it can't be that it will"),
        ("the orders' total", "the orders' sum"),
        ("don't", "won't"),
        ("user not found", "user already exists"),
        ("user profile not found", "user session not found"),
        ("invalid user input", "invalid user token"),
        ("user creation failed", "user deletion failed"),
        ("order.total is missing", "order.currency is missing"),
        ("cannot connect to database", "cannot connect to broker"),
        ("a list[ of", "a list[ or"),
        ("the 'orders are late", "the 'orders are gone"),
    ],
)
def test_different_wording_gives_different_patterns(first: str, second: str) -> None:
    assert normalize_message(first).key != normalize_message(second).key


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("order 0192f0c0-1111-7000-8000-00000000aaaa of 3 not keys", "order <id> of <number> not keys"),
        ("Key (id, sku)=(42, abc) already exists.", "Key (id, sku)=<value> already exists."),
        ("<Order object at 0x7f3a5c> at 2026-01-31T12:00:00Z", "<Order> at <time>"),
        ("GET https://x.org/a?b=1: 503 for ann@x.org", "GET <url>: <number> for <email>"),
        ("no /srv/a/b.csv, {'a': [1]} or b'x' on 10.0.0.1:80", "no <path>, <items> or <value> on <address>"),
        ("from 1.5e-7 to −3.000,5 in 20ms", "from <number> to <number> in <number>"),
        ("orders 1, 2, 3 are gone", "orders <number> are gone"),
        ("it can't be 5", "it can't be <number>"),
        ("  two\t words ", "two words"),
        ("", ""),
    ],
)
def test_placeholders_name_the_type_of_data(message: str, expected: str) -> None:
    assert normalize_message(message).text == expected


def test_pattern_is_masked() -> None:
    assert "hunter" not in normalize_message("login with password=hunter failed").text


@pytest.mark.parametrize(
    ("cut", "whole"),
    [
        ("no such order… (cut, 9,000 characters)", "no such order"),
        ("missing [1, {2, 3… (cut, 9,000 characters)", "missing []"),
        ("missing 'abc… (cut, 9,000 characters)", "missing 'x'"),
    ],
)
def test_truncation_marker_is_ignored(cut: str, whole: str) -> None:
    assert normalize_message(cut) == normalize_message(whole)


@given(st.integers(MAX_MESSAGE_LENGTH, 10**7), st.integers(MAX_MESSAGE_LENGTH, 10**7))
def test_truncated_length_is_ignored(first: int, second: int) -> None:
    def build_message(length: int) -> str:
        return f"bad order {{'note': '{'x' * 50}… (cut, {length:,} characters)"

    assert normalize_message(build_message(first)) == normalize_message(build_message(second))


def test_quoted_value_beyond_length_limit_is_replaced() -> None:
    whole = normalize_message("bad number 'x'")

    assert normalize_message(f"bad number '{'x' * 2 * MAX_MESSAGE_LENGTH}'") == whole
    assert normalize_message(f"bad number '{'x' * 2 * MAX_MESSAGE_LENGTH}") == whole
    assert normalize_message(f'bad number \'{{"a": "{"x" * 2 * MAX_MESSAGE_LENGTH}').key == whole.key


def _pieces() -> Iterator[str]:
    yield from ("'", '"', "“", "[", "]", "{", "}", "(", ")", "<", ">", "=(", " ", "\\", "://", "@", "/", ".", ":", "-")
    yield from (
        "0x1",
        "1",
        "٣",
        "²",
        "a",
        "é",
        "\U0001f600",
        "\ud800",
        "\x00",
        "\n",
        "\r\n",
        "… (cut, ",
        "may ",
        "<id>",
    )


@given(st.lists(st.sampled_from(list(_pieces())), max_size=60).map("".join) | st.text(max_size=200))
@example("<" * 5 + "0x1" * 5)
def test_pattern_is_one_bounded_line(message: str) -> None:
    pattern = normalize_message(message)

    assert len(pattern.text) <= MAX_PATTERN_LENGTH
    assert len(pattern.key) <= MAX_PATTERN_LENGTH
    assert "\n" not in pattern.text + pattern.key


@pytest.mark.parametrize(
    ("message", "names"),
    [
        ("no route to {}", ["db-a.internal", "cache.internal", "db-b", "pg.prod", "10.0.0.1", "web3"]),
        ("certificate of {} expired", ["api.example.com", "pg-0.shop.svc.cluster.local"]),
        ("dial {} failed", ["localhost:5432", "db-a.internal:6432", "10.0.0.1:80"]),
        ("getaddrinfo ENOTFOUND {}", ["redis", "api.example.com"]),
        ("Could not resolve host: {}", ["alpha", "beta.lan"]),
        ("access denied for user {} on host alpha", ["ann", "bob.smith", "o'neil", "'eve'", "zoë", "42", "a@x.org"]),
        ("User {} is locked", ["ann", "Bob Smith", "svc_billing"]),
        ("rejected: tenant={} retry=no", ["acme", "north-wind"]),
    ],
)
def test_host_and_user_names_are_replaced(message: str, names: list[str]) -> None:
    assert len({normalize_message(message.format(name)).key for name in names}) == 1
