"""Phrases that rows hold in English, some of them written by SQL, told again in the reader's language."""

import re
from collections.abc import Mapping
from functools import lru_cache

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

MAX_PHRASE = 500
"""Characters of a text that is looked at."""

PHRASES = (
    # What a run is of, and why
    gettext_noop("1 selected letter"),
    gettext_noop("%(number)s selected letters"),
    gettext_noop("Replay of group %(group_id)s on build %(build)s"),
    gettext_noop("All dead letters"),
    gettext_noop("A person asked for it: retry now"),
    # Why a run ended
    gettext_noop("stopped by %(by)s"),
    gettext_noop("stopped itself: %(failed)s of %(answered)s canaries were failures"),
    gettext_noop("stopped itself: %(failed)s of %(answered)s answers were failures"),
    gettext_noop("stopped: its plan is not understood: %(problem)s"),
    gettext_noop("its scope is not understood: %(problem)s"),
    gettext_noop("its letters were not found within %(number)s s"),
    gettext_noop("more than %(number)s letters match: narrow it down"),
    gettext_noop("no letter matches"),
    # Why an item ended
    gettext_noop("not sent: %(why)s"),
    gettext_noop("is being recovered already by %(by)s at %(at)s"),
    gettext_noop("is being recovered already by %(by)s"),
    gettext_noop("is being recovered already at %(at)s"),
    gettext_noop("is being recovered already"),
    gettext_noop("was recovered already by %(by)s at %(at)s"),
    gettext_noop("was recovered already by %(by)s"),
    gettext_noop("was recovered already at %(at)s"),
    gettext_noop("was recovered already"),
    gettext_noop("was given up"),
    gettext_noop("changed since frozen"),
    gettext_noop("is held by a person"),
    gettext_noop("is quiet for now"),
    gettext_noop("its stream waits behind another dead letter"),
    gettext_noop("a message with its id waits already"),
    gettext_noop("another letter took its place"),
    gettext_noop("its source is not one that can be sent to"),
    gettext_noop("its row cannot be restored as it is stored"),
    gettext_noop("the letter is gone"),
    gettext_noop("its effect was there already, nothing was done"),
    gettext_noop("an earlier message of its stream gave no answer"),
    gettext_noop("its message is nowhere"),
    # What was revealed
    gettext_noop("the first %(number)s bytes"),
    gettext_noop("payload /%(place)s"),
    gettext_noop("metadata /%(place)s"),
)
"""The first that fits counts; `why` stands for another of them."""


def retold(text: str) -> str:
    """Translate a stored phrase; any other text stays as it is."""
    found = _recognised(text) if 0 < len(text) <= MAX_PHRASE else None
    if found is None:
        return text
    phrase, values = found
    if not values:
        return _(phrase)
    return _(phrase) % {name: retold(value) if name == "why" else value for name, value in values.items()}


def _pattern(phrase: str) -> re.Pattern[str]:
    parts = re.split(r"%\((\w+)\)s", phrase)
    parts[::2] = map(re.escape, parts[::2])
    parts[1::2] = ["(?P<number>[0-9,]+)" if name == "number" else f"(?P<{name}>.*)" for name in parts[1::2]]
    return re.compile("".join(parts))


_PATTERNS = {phrase: _pattern(phrase) for phrase in PHRASES}


@lru_cache(maxsize=256)
def _recognised(text: str) -> tuple[str, Mapping[str, str]] | None:
    for phrase, pattern in _PATTERNS.items():
        if found := pattern.fullmatch(text):
            return phrase, found.groupdict()
    return None
