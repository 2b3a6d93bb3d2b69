"""Find the places at which an error text quotes a secret.

A mask can itself reveal a secret: in "Traceback (most •••••• call last)", the password is obviously "recent". So the
more a secret looks like an ordinary word, the fewer places are searched for it:

- A long or random-looking secret is hidden even inside other words and in the source lines of a traceback.
- Any other secret is hidden only as a whole word, and not in stack frames.
- A very short secret must also be delimited like a value, for example by quotes.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from functools import cache, partial
from itertools import groupby

from deadletters.common.text import remove_colours
from queues.masking.secrets.formats import Span
from queues.masking.secrets.values import is_empty, is_known_word
from queues.masking.unexamined import PART_LENGTH, Unexamined, split_words

REJECTED = (0, 0)
"""Yielded for a match that stays visible, such as one inside another word, so that the caller can limit the work."""

MIN_LENGTH = 3  # Shorter secrets are not searched for.
# An error may shorten a secret, as in "its start..." or "...its end". Such a copy is recognised by the first or last
# `PART_LENGTH` characters of the secret, and is masked up to the ellipsis. The characters in between are not
# compared: if the mask grew with each matching character, a sender could guess the secret one character at a time.
_MAX_CUT_DISTANCE = 8_000  # How far from those characters the ellipsis of a truncated secret may be.

# A very short secret: up to 3 characters, or up to 5 letters.
_SHORT = re.compile(r".{,3}|[A-Za-z]{,5}")
# A secret that is unlikely to occur by chance: 8 or more characters that mix digits with others, or 20 or more.
DISTINCTIVE = re.compile(r"(?=.*\d)(?=.*\D).{8}|.{20}", re.DOTALL)
# The delimiters before and after a value, as in `=x;`, `(x,` or `"x"`.
_BEFORE_VALUE = re.compile(r"""(?:\A|['"`(\[=]|[,:] ?)\Z""")
_AFTER_VALUE = re.compile(r"""\\*+['"`)\],;&}@\r\n]|\Z""")
# An offset inside a word, that is, between two letters or digits. An offset directly after an escape (\n, %20) or after
# the "-p" of `mysql -px` does not match, because a new word starts there.
_INSIDE_WORD = re.compile(r"(?<=[^\W_])(?<!\\[nrt])(?<!%[0-9A-F]{2})(?<!\\x[0-9a-f]{2})(?<! -p)(?=[^\W_])")
_CONTEXT_LENGTH = 50  # How many characters on each side of a match are read to find its delimiters.
# The predictable parts of a stack trace: a Python frame with its source lines, a Java or .NET frame ("at ..."), the
# name of an exception class, and Python's heading.
_FRAME = re.compile(
    r"""
      ^ (?P<indent> [ |]*+ ) File[ ]"[^"\n]*+",[ ]line[ ].*+ (?P<source> (?> \n (?P=indent) [ ].*+ )*+ )
    | ^ [ \t]++ at[ ][\w$<>]++\..*+
    | ^ [ |]*+ (?> [a-z_][a-z_\d]*+ \. )++ [A-Z][A-Za-z]++ (?= :[ ] | [ ]\[ )  # An exception class with its module
    | Traceback[ ]\(most[ ]recent[ ]call[ ]last\)
    """,
    re.MULTILINE | re.VERBOSE,
)
# A part of an error that is masked as a whole if it comes from an unexamined document, such as `ann@shop.example`.
_TERM = re.compile(r"""(?> [^\s'"`,;:=()\[\]{}<>/&•….] | (?<=\w)\.(?=\w) )++""", re.VERBOSE)
_MIN_SHARED_LENGTH = 4  # A term that has other words too must share this many characters with that document.
_ELLIPSIS = re.compile(r"\.\.\.|…")


def find_secrets(text: str, secrets: Collection[str]) -> Iterator[Span]:
    """Yield the (start, end) offsets of the `secrets` in `text`, and `REJECTED` for each match that is left visible."""
    if not any(_may_quote(text, secret) for secret in secrets):
        return
    without_frames, with_source = _remove_frames(text)
    has_ellipsis = _ELLIPSIS.search(without_frames)
    for secret in secrets:
        is_distinctive = DISTINCTIVE.match(secret)
        searched_text = with_source if is_distinctive else without_frames
        for start, end in find_all(searched_text, secret):
            is_accepted = is_distinctive or _stands_alone(text, start, end)
            yield (start, end) if is_accepted else REJECTED
        if has_ellipsis and len(secret) > PART_LENGTH:
            yield from _find_truncated(without_frames, secret)


def _remove_frames(text: str) -> tuple[str, str]:
    """Return two copies of `text` in which line breaks overwrite the stack frames, so that the offsets stay valid.

    The second copy keeps the frames' source code, where a distinctive secret is unlikely to occur by chance.
    """
    without_frames = _FRAME.sub(lambda frame: "\n" * len(frame[0]), text)
    with_source = _FRAME.sub(lambda frame: (frame["source"] or "").rjust(len(frame[0]), "\n"), text)
    return without_frames, with_source


def find_shared(text: str, document: Unexamined) -> Iterator[Span]:
    """Yield the offsets of the parts of `text` that could be secrets of `document`, because it has the same words.

    Adjacent terms are judged together, so that the short and common words of a passphrase are hidden with the others.
    If the document has "my cat Felix", all three words of "Login failed: my cat Felix" are yielded as one span.
    """
    without_frames, with_source = _remove_frames(text)
    is_shared = cache(partial(_is_shared, document=document))
    for has_shared_words, run in groupby(_TERM.finditer(with_source), key=lambda term: is_shared(term[0])):
        if not has_shared_words:
            continue
        terms = [term for term in run if not _is_ordinary_code(term, without_frames)]
        for start, end in _join_lines(text, terms):
            part = text[start:end]
            could_be_secret = len(part) >= MIN_LENGTH and not is_empty(part) and not is_known_word(part)
            if could_be_secret and _stands_alone(text, start, end) and document.may_have_secrets:
                yield start, end


def _is_ordinary_code(term: re.Match[str], without_frames: str) -> bool:
    """Return True for a term of a traceback's source line whose words any document could have by chance."""
    is_in_source_line = without_frames[term.start()] == "\n"
    return is_in_source_line and not any(map(DISTINCTIVE.match, split_words(term[0])))


def _is_shared(term: str, document: Unexamined) -> bool:
    words = split_words(term)
    shared = set(filter(document.has_word, words))
    return shared == words or sum(map(len, shared)) >= _MIN_SHARED_LENGTH


def _join_lines(text: str, terms: Iterable[re.Match[str]]) -> list[Span]:
    """Return one span for the `terms` of each line."""
    spans: list[Span] = []
    for term in terms:
        if spans and "\n" not in text[spans[-1][1] : term.start()]:
            spans[-1] = spans[-1][0], term.end()
        else:
            spans.append(term.span())
    return spans


def _may_quote(text: str, secret: str) -> bool:
    """Return True if `text` might contain `secret`, whole or truncated. This is a quick test before a full search."""
    # `find_secrets` searches copies of `text` in which line breaks replace the stack frames. A secret with a line break
    # could match in such a copy without being in `text`.
    return "\n" in secret or secret[:PART_LENGTH] in text or secret[-PART_LENGTH:] in text


def find_all(text: str, part: str) -> Iterator[Span]:
    end = 0
    while (start := text.find(part, end)) >= 0:
        end = start + len(part)
        yield start, end


def _stands_alone(text: str, start: int, end: int) -> bool:
    """Return True if `text[start:end]` is not part of a longer word.

    A very short match must also be between delimiters, such as quotes, brackets or commas. Terminal colours are
    ignored, because their final "m" would count as a part of the word.
    """
    before = remove_colours(text[max(start - _CONTEXT_LENGTH, 0) : start])
    text = before + text[start:end] + remove_colours(text[end : end + _CONTEXT_LENGTH])
    start, end = len(before), len(before) + end - start
    if _SHORT.fullmatch(text, start, end):
        return bool(_BEFORE_VALUE.search(text, max(start - 2, 0), start) and _AFTER_VALUE.match(text, end))
    return not _INSIDE_WORD.match(text, start) and not _INSIDE_WORD.match(text, end)


def _find_truncated(text: str, secret: str) -> Iterator[Span]:
    """Yield the (start, end) offsets of shortened copies of `secret`, such as "its start..." or "...its end".

    A match without an ellipsis nearby is `REJECTED`.
    """
    # A shortened copy is no longer than the secret, so its ellipsis must be within this distance.
    reach = min(len(secret), _MAX_CUT_DISTANCE) + len("...") - 1
    for start, end in find_all(text, secret[:PART_LENGTH]):
        ellipsis = _ELLIPSIS.search(text, end, start + reach + 1)
        yield (start, ellipsis.start()) if ellipsis else REJECTED
    for start, end in find_all(text, secret[-PART_LENGTH:]):
        ellipsis = _ELLIPSIS.search(text, max(end - reach, 0), start)
        yield (ellipsis.end(), end) if ellipsis else REJECTED
