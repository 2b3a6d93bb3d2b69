"""Find the conditions of the `WHERE` and `JOIN ... ON` clauses in a SQL template."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

IN_QUEUE = "{{in_queue}}"
"""The one placeholder that expands to a whole condition, including its AND."""

# A SQL parser would not accept the placeholders, and would treat the body of a function as one string.
_TOKEN = re.compile(r"--.*|'[^']*'|\{\{[\w.]+\}\}|\$\$|\w+|\S")
_OPENERS = {"(", "[", "CASE"}
_CLOSERS = {")", "]", "END"}
_CLAUSE_ENDS = {
    *_CLOSERS,
    *(";", ",", "$$", "INTO", "LOOP", "DO", "ON", "WHERE", "JOIN", "CROSS", "FULL", "LEFT", "RIGHT"),
    *("GROUP", "HAVING", "WINDOW", "UNION", "EXCEPT", "INTERSECT", "ORDER", "LIMIT", "OFFSET", "FOR", "RETURNING"),
}

Token = re.Match[str]


@dataclass(frozen=True, order=True)
class Condition:
    """An operand of a clause's outermost AND, or else the whole clause. `start` and `end` are offsets in the file."""

    path: Path
    start: int
    end: int
    line: int
    text: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {' '.join(self.text.split())}"


def find_conditions(path: Path) -> list[Condition]:
    """Return the conditions of a file in order, including those of subqueries. Keywords must be in upper case."""
    source = path.read_text()
    tokens = [token for token in _TOKEN.finditer(source) if not token[0].startswith("--")]
    conditions = []
    for clause_start in _find_clauses(tokens):
        for operand in _split_clause(tokens[clause_start:]):
            start, end = operand[0].start(), operand[-1].end()
            if source[start:end] != "true":
                conditions.append(Condition(path, start, end, source.count("\n", 0, start) + 1, source[start:end]))
    return sorted(conditions)


def _find_clauses(tokens: list[Token]) -> Iterator[int]:
    """Yield the index of the first token of each clause."""
    has_join = False  # Without a join, the ON of a statement belongs to a trigger.
    for index, token in enumerate(tokens):
        if token[0] in ("JOIN", ";"):
            has_join = token[0] == "JOIN"
        elif token[0] == "WHERE":
            yield index + 1
        elif token[0] == "ON" and has_join:
            is_other_syntax = tokens[index - 1][0] == "DISTINCT" or tokens[index + 1][0] == "CONFLICT"
            if not is_other_syntax:
                yield index + 1


def _split_clause(tokens: list[Token]) -> list[list[Token]]:
    """Return the tokens of each condition in the clause that starts at the first token."""
    operands: list[list[Token]] = [[]]
    depth = 0
    is_in_between = has_or = False
    for token in tokens:
        outer_word = token[0] if depth == 0 else ""
        if outer_word in _CLAUSE_ENDS:
            break
        if outer_word == "AND" and not is_in_between:
            operands.append([])
            continue
        if outer_word == IN_QUEUE:
            operands.append([])
        elif outer_word in ("BETWEEN", "AND"):
            is_in_between = outer_word == "BETWEEN"
        elif outer_word == "OR":
            has_or = True
        depth += (token[0] in _OPENERS) - (token[0] in _CLOSERS)
        operands[-1].append(token)
    if has_or:
        return [[token for operand in operands for token in operand]]
    return operands


def drop_condition(source: str, condition: Condition) -> str:
    """Return a file's text without one of its conditions."""
    replacement = "" if condition.text == IN_QUEUE else "true"
    return source[: condition.start] + replacement + source[condition.end :]


def add_probes(source: str, conditions: dict[int, Condition]) -> str:
    """Return a file's text in which each condition calls `mutation_probe` with its number when it rejects a row."""
    insertions = []
    for number, condition in conditions.items():
        opening = " AND (true" if condition.text == IN_QUEUE else "("
        # Where two conditions touch, the first is closed before the second is opened.
        insertions.append((condition.start, 1, opening))
        insertions.append((condition.end, 0, f" OR mutation_probe({number}))"))
    for offset, _order, text in sorted(insertions, reverse=True):
        source = source[:offset] + text + source[offset:]
    return source
