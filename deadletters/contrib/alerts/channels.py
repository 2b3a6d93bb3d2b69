"""Send notifications to channels.

Normally, `enqueue` stores a notification in the outbox, and a worker delivers it through `AlertTransport`, with
retries. `send` bypasses the outbox. A notification quotes error messages, which are untrusted, so `neutralize` disables
any mentions, links and formatting in its text.
"""

import json
import logging
import re
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import timedelta
from functools import cache
from typing import TYPE_CHECKING, ClassVar
from urllib.parse import urlencode

from django.db import Error, transaction
from django.db.models.functions import Now

from deadletters.audit import log
from deadletters.common.text import escape_controls
from deadletters.conf import conf
from deadletters.contrib.alerts.conf import alerts_conf
from deadletters.contrib.alerts.models import ALERT_PREFIX, AlertRule
from deadletters.models.letters import ALERT_MESSAGE_TYPE
from queues import publish
from queues.core.exceptions import Unpublishable
from queues.transports.base import OutgoingMessage
from queues.workers.connections import connect_for_short_queries

if TYPE_CHECKING:
    from apprise import NotifyBase

TIMEOUT_SECONDS = 30
MAX_ATTEMPTS = 400
"""The maximum attempts to send a notification. With the default backoff, these attempts take about a day.

After the last attempt, the notification becomes a dead letter, and the channel's next notification is tried.
"""
LINK_ONLY_AFTER = timedelta(minutes=2)
"""A notification that still fails at this age is sent with only its link, in case the channel rejects the text."""
ACTOR = log.Actor(name="alerts")
DELIVERED = "alert_delivered"
"""The action of the audit entry that is written once, when the first notification is delivered."""

# Chat services have no escape syntax in common, and Apprise passes text to several of them as it is. So each character
# that could mention, link or format is replaced by one that looks like it.
_LOOKALIKES = {
    "@": "\N{FULLWIDTH COMMERCIAL AT}",
    "#": "\N{FULLWIDTH NUMBER SIGN}",
    "$": "\N{FULLWIDTH DOLLAR SIGN}",
    "&": "\N{FULLWIDTH AMPERSAND}",
    "(": "\N{FULLWIDTH LEFT PARENTHESIS}",
    "_": "\N{FULLWIDTH LOW LINE}",
    "\\": "\N{SET MINUS}",
    "*": "\N{ASTERISK OPERATOR}",
    "~": "\N{TILDE OPERATOR}",
    "`": "'",
    "<": "\N{SINGLE LEFT-POINTING ANGLE QUOTATION MARK}",
    ">": "\N{SINGLE RIGHT-POINTING ANGLE QUOTATION MARK}",
    "|": "\N{BROKEN BAR}",
    ":": "\N{RATIO}",
    "/": "\N{DIVISION SLASH}",
}
# Matches one character to replace, such as the "&" of "&amp;", the "(" of "[text](url)", the ":" of "https://" or the
# "/" of "/start". The colon in "12:30" and the slash in "a/b" are left alone.
_MARKUP = re.compile(
    r"""
      [@#$\\*~`<>|]
    | &(?=\#?\w)                    # an entity
    | (?<=\])\( | (?<=\][ ])\(      # the target of a link
    | (?<![^\W_])_ | _(?![^\W_])    # emphasis, unlike the underscore in snake_case
    | :(?=[^\s\d]|\d+:(?!\d))       # a URL or an emoji
    | (?<!\S)/(?=\w|/)              # a command in Telegram
    """,
    re.VERBOSE,
)
# Matches the start of a line that could begin a list, heading, code block or link reference, such as "- a" or "1. a".
_BLOCK_START = re.compile(r"^(?=[ \t+=-]|\d+[.)]|\[.*\]:)", re.MULTILINE)
# Matches a dot, or a Unicode variant of it, in a host name: the dot of "example.com", or the first dot of "10.0.0.1".
_DOT_IN_HOST = re.compile(r"(?<=\w)[.\u3002\uff0e\uff61](?=[^\W\d]{2}|\d{1,3}\.\d{1,3}\.\d)")
# A pager identifies an incident by a key. Apprise's URL option for that key is `dedup`, except in these plugins. See
# `template_args` and `send` in each module of `apprise.plugins`.
_KEY_OPTIONS = {
    "NotifyAmonit": "alias",
    "NotifyBetterStack": None,
    "NotifyJira": "alias",
    "NotifyOpsgenie": "alias",
    "NotifySpike": None,
    "NotifySplunk": "entity_id",
}
# Without a key, a resolution would open another incident. Jira and Opsgenie have a key, but Apprise closes their alerts
# only by a request ID from its own storage, which we do not keep.
_CANNOT_RESOLVE = ("NotifyBetterStack", "NotifyJira", "NotifyOpsgenie", "NotifySpike")
# Matches the schemes of Apprise's generic webhooks, such as "json://" or "forms://".
_WEBHOOK_URL = re.compile(r"(?:json|xml|form)s?://", re.IGNORECASE)


class AlertNotSent(Exception):
    """A channel is not configured, or did not accept a notification. The message never contains the channel's URL."""


@dataclass(frozen=True, kw_only=True)
class Pager:
    """A service that opens an incident for a notification.

    Attributes:
        key_option: The option of its Apprise URL that identifies the incident, if it has one.
        can_resolve: A notification with `is_success` closes the incident.
    """

    key_option: str | None
    can_resolve: bool


@dataclass(frozen=True, kw_only=True)
class Notification:
    """The title, body and link that are sent to a channel. The outbox stores these fields as JSON.

    Attributes:
        title, body: Plain text that has already been masked. It is untrusted, so it is neutralized before sending.
        link: URLs of the dashboard, one on each line, which are sent unchanged.
        key: Identifies the incident on a pager.
        needs_person: The notification needs an operator's attention, so chat shows it as a failure instead of as
            information. The field keeps its name because it is a key of the notifications stored in the outbox.
        is_success: The problem is over. This overrides `needs_person`. On a pager, True resolves the incident, and
            False opens it.
    """

    title: str
    body: str
    link: str = ""
    key: str = ""
    needs_person: bool = True
    is_success: bool = False


def neutralize(text: str, *, keep_dots: bool = False) -> str:
    """Return `text` with lookalike characters in place of those that could mention a user, link or format.

    Most chat and e-mail clients turn a bare host name into a link, so the dots in host names are replaced too. Pass
    `keep_dots=True` to leave the dots unchanged.
    """
    text = _MARKUP.sub(lambda match: _LOOKALIKES[match[0]], "\n".join(escape_controls(text).splitlines()))
    text = _BLOCK_START.sub("\N{ZERO WIDTH SPACE}", text)
    return text if keep_dots else _DOT_IN_HOST.sub("\N{ONE DOT LEADER}", text)


def is_valid_url(url: str) -> bool:
    """Return True if Apprise has a service for the URL and accepts its parts. Nothing is sent."""
    return _load_service(url) is not None


def is_pager(channel: str) -> bool:
    """Return True if a channel is a pager."""
    return get_pager(channel) is not None


def get_pager(channel: str) -> Pager | None:
    """Return what a channel's pager can do, or None if the channel is not a pager."""
    url = alerts_conf().alert_channels.get(channel)
    return _identify_pager(url) if url else None


@cache
def _identify_pager(url: str) -> Pager | None:
    service = _load_service(url)  # The scheme would not do, because Apprise also accepts a service's own HTTPS URL.
    plugin = type(service).__name__
    if service is None or getattr(service, "mode", None) == "logs":  # Better Stack also collects logs.
        return None
    if plugin in _KEY_OPTIONS or "dedup" in service.template_args:
        return Pager(key_option=_KEY_OPTIONS.get(plugin, "dedup"), can_resolve=plugin not in _CANNOT_RESOLVE)
    return None


def _load_service(url: str) -> NotifyBase | None:
    """Return Apprise's plugin object for `url`, or None if Apprise rejects the URL."""
    from apprise import Apprise  # An optional dependency, and slow to import.

    logger = logging.getLogger("apprise")
    was_disabled = logger.disabled
    logger.disabled = True  # Apprise would log parts of a rejected URL, which is a secret.
    try:
        client = Apprise()
        return client[0] if client.add(url) else None
    finally:
        logger.disabled = was_disabled


def enqueue(channel: str, notification: Notification) -> None:
    """Store a notification in the outbox, in the current transaction.

    Each channel has its own outbox stream, whose messages are sent one at a time. A channel's notifications therefore
    stay in order, and a channel that hangs occupies only one worker thread.
    """
    name = ALERT_PREFIX + channel
    publish(ALERT_MESSAGE_TYPE, asdict(notification), destination=name, stream=name, max_attempts=MAX_ATTEMPTS)


def send(channel: str, notification: Notification) -> None:
    """Send a notification now, waiting at most TIMEOUT_SECONDS.

    Raises:
        AlertNotSent: The channel is unknown or invalid, or its service did not confirm the notification.
    """
    _notify(channel, notification)
    _record_delivery(channel)


def _notify(channel: str, notification: Notification) -> None:
    """Send a notification with Apprise, without using the database. Raises `AlertNotSent`."""
    from apprise import Apprise, NotifyFormat, NotifyType  # An optional dependency, and slow to import.

    url = alerts_conf().alert_channels.get(channel)
    if url is None:
        raise AlertNotSent(f"The channel {channel!r} is not in ALERT_CHANNELS.")
    # A program that receives a webhook may search the text for a type such as "shop.PlaceOrder", so keep its dots.
    keep_dots = bool(_WEBHOOK_URL.match(url))
    parts = [neutralize(notification.body, keep_dots=keep_dots), notification.link]
    level = NotifyType.FAILURE if notification.needs_person else NotifyType.INFO
    if pager := _identify_pager(url):
        if pager.key_option:
            # With action=map, Apprise opens the pager's incident for a FAILURE, and resolves it for a SUCCESS.
            options = {pager.key_option: notification.key or "deadletters", "action": "map", "overflow": "truncate"}
            url += ("&" if "?" in url else "?") + urlencode(options)
        level = NotifyType.FAILURE
        parts.reverse()  # The link goes first, because some pagers truncate the text.
    client = Apprise()
    if not client.add(url):
        raise AlertNotSent(f"The URL of the channel {channel!r} is not a valid Apprise URL.")
    # Apprise converts text to Markdown by escaping all punctuation, which breaks the link (`text_to_markdown` in
    # `apprise.conversion`). Neutralized text is inert as Markdown already.
    takes_markdown = client[0].resolve_format(NotifyFormat.TEXT) == NotifyFormat.MARKDOWN
    result = client.notify(
        title=neutralize(conf().title_prefix + notification.title, keep_dots=keep_dots),
        body="\n".join(parts).strip(),
        body_format=NotifyFormat.MARKDOWN if takes_markdown else NotifyFormat.TEXT,
        notify_type=NotifyType.SUCCESS if notification.is_success else level,
        timeout=TIMEOUT_SECONDS,
    )
    if not result:
        raise AlertNotSent(f"The channel {channel!r} did not accept the notification. The log has the details.")


def _record_delivery(channel: str) -> None:
    """Record on a channel's alert rules that the channel has just accepted a notification.

    The installation's first delivery to any channel also gets an audit entry.
    """
    with transaction.atomic():  # Skip locked rules, because waiting would delay the channel's next notification.
        rules = AlertRule.objects.filter(channel=channel).select_for_update(skip_locked=True, no_key=True)
        AlertRule.objects.filter(pk__in=[rule.pk for rule in rules]).update(channel_worked_at=Now())
    if not log.has_recorded(DELIVERED):
        log.record(actor=ACTOR, action=DELIVERED, after={"channel": channel})


def _send_from_worker(channel: str, notification: Notification) -> None:
    """Send a notification like `send`, but record the delivery on a database connection outside the worker's pool.

    Slow handlers may be using all of the pool's connections.
    """
    _notify(channel, notification)
    # The notification has been delivered, so ignore database errors. They would make the outbox send it again.
    with suppress(Error), connect_for_short_queries():
        _record_delivery(channel)


class AlertTransport:
    """The outbox transport for the destinations `alert:CHANNEL`."""

    atomic: ClassVar[bool] = False

    def publish(self, message: OutgoingMessage) -> None:
        channel = (message.destination or "").removeprefix(ALERT_PREFIX)
        notification = Notification(**json.loads(message.event_data))
        try:
            _send_from_worker(channel, notification)
        except AlertNotSent as error:
            if message.waited < LINK_ONLY_AFTER:
                raise
            # Apprise does not say whether the channel is down or rejects this text, so try again with only the link. If
            # the channel is down, this call raises too, and the outbox retries the notification. If the call succeeds,
            # the text was the problem. Further retries would only block the later notifications, so `Unpublishable`
            # ends them.
            _send_from_worker(channel, replace(notification, title="Check Deadletters", body=""))
            raise Unpublishable(f"The channel {channel!r} accepted only the link of the notification.") from error
