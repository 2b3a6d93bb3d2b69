"""No text in a notification can mention, link or format, in what Apprise sends to each kind of channel."""

import re
from collections.abc import Iterator
from typing import Any

import pytest
from markdown_it import MarkdownIt

from deadletters.contrib.alerts import channels
from deadletters.contrib.alerts.conditions import name_tasks
from deadletters.contrib.alerts.findings import Finding, build_notification
from deadletters.contrib.alerts.models import AlertRule
from tests.support.notifications import intercept_services, receive_mail, receive_webhooks

pytestmark = pytest.mark.django_db  # The first delivery is audited.

LINK = "https://shop.example/dead-letters/groups/1/?source=eu_billing"
ATTACKS = [
    "@everyone", "<@123>", "<!channel>", "<at>bob</at>", "~town-square", "#general", "&#64;here", "[a](//evil)",
    "https://evil", "www.evil.com", "10.6.6.6", "mailto:a", "<a href=x>", "**bold**", "_italic_", "a__b__", "`code`",
    "||spoiler||", ":fire:", "/start", "$x$",
]  # fmt: skip
BLOCKS = "\n# heading\n- item\n1. item\n> quote\n\n    code\n\n[a]: b\n\ntitle\n===\n"
CHANNELS = {
    "discord": f"discord://{'1' * 18}/{'a' * 64}",
    "discord with Markdown": f"discord://{'1' * 18}/{'a' * 64}?format=markdown",
    "Google Chat": "gchat://space/key/token",
    "incident.io": "incidentio://token123/SOURCE123",
    "mattermost": f"mmost://chat.example/{'a' * 26}",
    "slack": f"slack://T{'A' * 8}/B{'A' * 8}/{'a' * 24}",
    "teams": f"workflows://teams.example/{'a' * 32}/{'b' * 40}",
    "telegram": f"tgram://{'1' * 9}:{'a' * 20}/42",
    "webex": f"wxteams://{'a' * 80}",
}


def send_attacks(settings, url: str) -> None:
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"team": url}}
    text = f"KeyError order_id {' '.join(ATTACKS)}"
    finding = Finding(
        key="", summary=text, detail=text + BLOCKS, path="/dead-letters/groups/1/?source=eu_billing", sources=[text]
    )
    channels.send("team", build_notification(AlertRule(name=text), finding))


def iter_strings(value: Any) -> Iterator[str]:
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from iter_strings(item)
    elif isinstance(value, str) and "KeyError" in value:
        yield value


def assert_is_inert(text: str) -> None:
    assert [attack for attack in ATTACKS if attack in text] == []
    assert all(word in text for word in ("KeyError", "order_id", "everyone"))
    assert LINK in text.split()
    assert "\\" not in text


@pytest.mark.parametrize("channel", CHANNELS)
def test_chat_message_is_inert_and_readable(settings, monkeypatch, channel):
    with intercept_services(monkeypatch) as received:
        send_attacks(settings, CHANNELS[channel])

    assert_is_inert("\n".join(iter_strings(received)))
    assert "mention" not in str(received)


def test_mail_is_inert_and_readable(settings):
    with receive_mail() as (url, mails):
        send_attacks(settings, url)

    assert_is_inert(f"{mails[0]['Subject']} {mails[0].get_body().get_content()}")


def test_markdown_finds_nothing_to_format():
    rendered = MarkdownIt("commonmark").enable("strikethrough").render(channels.neutralize(" ".join(ATTACKS) + BLOCKS))

    assert set(re.findall(r"<(\w+)", rendered)) == {"p"}


@pytest.mark.parametrize("channel", ["teams", "webex", "discord with Markdown"])
def test_markdown_service_finds_nothing_to_format_in_the_body(settings, monkeypatch, channel):
    with intercept_services(monkeypatch) as received:
        send_attacks(settings, CHANNELS[channel])

    (body,) = [text for text in iter_strings(received) if LINK in text]
    rendered = MarkdownIt("commonmark").enable("strikethrough").render(body)
    assert set(re.findall(r"<(\w+)", rendered)) <= {"p", "h1" if channel == "webex" else "p"}  # Its title is a heading.


def test_names_cannot_start_a_line_or_control_a_terminal(settings):
    name = "a\x1b[2J\x9b\nSource: forged"
    finding = Finding(key="", summary=name, detail=name_tasks([name]), sample="\x1b", sources=[name])
    with receive_webhooks() as (url, received):
        settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"team": url}}
        channels.send("team", build_notification(AlertRule(name=name), finding))

    text = f"{received[0]['title']}\n{received[0]['message']}"
    assert not {"\x1b", "\x9b"} & set(text)
    assert "Source: forged" not in text.splitlines()
