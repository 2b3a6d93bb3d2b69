"""Reduce the source lines of a Python frame to a form that reformatting does not change.

The lines can be an incomplete statement, or use a newer syntax than this process, so `ast` cannot read them.
"""

import re
from functools import lru_cache

from queues.masking.text import get_rules_version, mask_text

MAX_SOURCE_LENGTH = 4_000

_CARETS = re.compile(r"^( *)[~^]+$", re.MULTILINE)
_TOKEN = re.compile(
    r"""\#.* | \.\.\.<\d+[ ]lines>\.\.\.
        | [bBfFrRuU]{0,2}(?P<quote>"{3}|'{3}|["'])(?P<string>(?>(?s:\\.|(?!(?P=quote)).))*+)(?P=quote)?
        | (?P<code>\w+|[^\s\\])""",
    re.VERBOSE,
)
_QUOTE = re.compile(r"""\\?["']""")
_OPTIONAL = re.compile(r"[\s(),]|:$")


def normalize_statement(source: str) -> str:
    """Return a statement without its secrets, layout and comments, and with the position of the item that failed."""
    source = source[:MAX_SOURCE_LENGTH]
    tokens = _split_tokens(_CARETS.sub("", source))
    # Adjacent strings are joined. The names are added because a mask can cover code, as in `token = load()`.
    statement = "".join(_remove_wrapping(tokens)).replace('""', "").replace(",", ", ")
    masked = mask_source(statement)
    names = filter(str.isidentifier, tokens)
    return " ".join([_OPTIONAL.sub("", masked), *names, *map(str, _find_failing_item(source))])


def mask_source(text: str) -> str:
    """Mask a name or a statement. Unlike messages, these are the same in many failures, so the result is cached."""
    return _mask_with_rules(text[:MAX_SOURCE_LENGTH], get_rules_version())


@lru_cache(maxsize=1_024)
def _mask_with_rules(text: str, _rules_version: str) -> str:
    return mask_text(text)


def _split_tokens(source: str) -> list[str]:
    tokens: list[str] = []
    for match in _TOKEN.finditer(source):
        if match["quote"]:
            tokens.append('"{}"'.format(_QUOTE.sub("'", match["string"])))
        elif code := match["code"]:
            if tokens and tokens[-1] == "," and code in ")]}":
                tokens.pop()
            elif tokens and tokens[-1].isidentifier() and code.isidentifier():
                tokens.append(" ")
            tokens.append(code)
    return tokens


def _remove_wrapping(tokens: list[str]) -> list[str]:
    """Remove the parentheses around an assigned value that is not a tuple. They would change the extent of a mask."""
    result: list[str] = []
    openings: list[int | None] = []
    for symbol in tokens:
        if symbol in "([{":
            wraps_value = symbol == "(" and result[-1:] in (["="], [":"])
            openings.append(len(result) if wraps_value else None)
        elif openings and symbol == ",":
            openings[-1] = None
        elif openings and symbol in ")]}" and (index := openings.pop()) is not None:
            del result[index]
            continue
        result.append(symbol)
    return result


def _find_failing_item(source: str) -> list[int]:
    """Count the commas before the carets, in each open bracket. This tells apart the lines of a long call or dict."""
    if not (carets := _CARETS.search(source)):
        return []
    earlier_lines, _, line = source[: carets.start()].removesuffix("\n").rpartition("\n")
    caret_column = len(carets[1])
    commas = [0]  # A tuple needs no brackets.
    for symbol in _split_tokens(f"{earlier_lines}\n{line[:caret_column]}"):
        if symbol in "([{":
            commas.append(0)
        elif len(commas) > 1 and symbol in ")]}":
            commas.pop()
        elif len(commas) == 1 and symbol in ("=", "in"):
            commas = [0]
        elif symbol == ",":
            commas[-1] += 1
    return [count for count in commas if count]
