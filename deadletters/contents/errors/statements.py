"""Normalize the source code that a Python traceback prints for a frame, for use in a fingerprint.

The failing statement is part of an error's fingerprint. Running a code formatter must not move the error to a new
group, so whitespace, comments, quote style and optional punctuation are removed.

The code is split with a regular expression. `ast` cannot be used, because a traceback can show an incomplete statement,
or syntax from a newer Python version.
"""

import re
from functools import lru_cache

from queues.masking.text import get_rules_version, mask_text

MAX_SOURCE_LENGTH = 4_000

# The line such as "    ~~~^^^" with which Python underlines the failing expression. Group 1 is its indentation.
_CARETS = re.compile(r"^( *)[~^]+$", re.MULTILINE)
# Matches a comment or Python's "...<3 lines>..." marker (both are dropped), a string literal, or a word or symbol.
_TOKEN = re.compile(
    r"""\#.* | \.\.\.<\d+[ ]lines>\.\.\.
        | [bBfFrRuU]{0,2}(?P<quote>"{3}|'{3}|["'])(?P<string>(?>(?s:\\.|(?!(?P=quote)).))*+)(?P=quote)?
        | (?P<code>\w+|[^\s\\])""",
    re.VERBOSE,
)
_QUOTE = re.compile(r"""\\?["']""")
# Whitespace, parentheses, commas and a final colon, which depend on the formatting.
_OPTIONAL = re.compile(r"[\s(),]|:$")


def normalize_statement(source: str) -> str:
    """Return a text that identifies a statement regardless of its formatting, comments and secrets.

    The text starts with the masked statement, without spaces, parentheses and commas. Its identifiers follow. For
    example, `charge(order, amount)` becomes "chargeorderamount charge order amount". If the traceback underlines an
    argument or item, its position is appended (see `_find_failing_item`).
    """
    source = source[:MAX_SOURCE_LENGTH]
    tokens = _split_tokens(_CARETS.sub("", source))
    # Removing `""` joins adjacent string literals, which may be one long string that was split over several lines.
    statement = "".join(_remove_wrapping(tokens)).replace('""', "").replace(",", ", ")
    masked = mask_source(statement)
    # The identifiers are listed separately, because masking can also hide code, such as the call in `token = load()`.
    names = filter(str.isidentifier, tokens)
    return " ".join([_OPTIONAL.sub("", masked), *names, *map(str, _find_failing_item(source))])


def mask_source(text: str) -> str:
    """Mask the secrets in a name or a statement. The result is cached, because many failures share the same code."""
    return _mask_with_rules(text[:MAX_SOURCE_LENGTH], get_rules_version())


@lru_cache(maxsize=1_024)
def _mask_with_rules(text: str, _rules_version: str) -> str:
    """Mask `text`. `_rules_version` is only part of the cache key, so that changed masking rules take effect."""
    return mask_text(text)


def _split_tokens(source: str) -> list[str]:
    """Split code into tokens, without comments and trailing commas. Every string literal gets double quotes."""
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
    """Remove redundant parentheses after "=" or ":", so that `token = (load())` becomes `token = load()`.

    The parentheses would otherwise change how much of the statement is masked. The parentheses of a tuple are kept.
    """
    result: list[str] = []
    # For each open bracket, its index in `result` if it is to be removed, or None if it stays.
    openings: list[int | None] = []
    for symbol in tokens:
        if symbol in "([{":
            wraps_value = symbol == "(" and result[-1:] in (["="], [":"])
            openings.append(len(result) if wraps_value else None)
        elif openings and symbol == ",":
            # A comma makes this bracket a tuple, so it stays.
            openings[-1] = None
        elif openings and symbol in ")]}" and (index := openings.pop()) is not None:
            del result[index]
            continue
        result.append(symbol)
    return result


def _find_failing_item(source: str) -> list[int]:
    """Return the position of the argument or item that the traceback's carets (^^^) point to.

    This distinguishes failures in different items of one long call or dictionary. For `d` in `f(a, b, g(c, d))`, the
    result is [2, 1]: two commas precede it in the call of `f`, and one in the call of `g`. Counts of zero are left out.
    """
    if not (carets := _CARETS.search(source)):
        return []
    earlier_lines, _, line = source[: carets.start()].removesuffix("\n").rpartition("\n")
    caret_column = len(carets[1])
    # The first count is for the commas outside all brackets, as in `x = a, b`.
    commas = [0]
    for symbol in _split_tokens(f"{earlier_lines}\n{line[:caret_column]}"):
        if symbol in "([{":
            commas.append(0)
        elif len(commas) > 1 and symbol in ")]}":
            commas.pop()
        elif len(commas) == 1 and symbol in ("=", "in"):  # Ignore the commas of the targets, as in `a, b = f()`.
            commas = [0]
        elif symbol == ",":
            commas[-1] += 1
    return [count for count in commas if count]
