"""Find the product's regular expressions, and attack each with texts that repeat parts of its own matches."""

import ast
import random
import re
import string
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from re import _parser  # type: ignore[attr-defined]  # Python has no public parser. Hypothesis uses this one too.
from typing import Any, NamedTuple

from deadletters.erasure.mentions import Mentions
from queues.masking.secrets.names import Names
from tests.bench.harness import Bench

EXEMPT = {
    "deadletters.client.replay.command._VARIABLE_TEXT": "It reads at most 200 characters.",
    "deadletters.common.json_text._FLAT_CONTAINER": "It reads at most 2,000 characters.",
    "queues.setup.definitions._STATEMENT": "It reads our own SQL files.",
}
ROOT = Path(__file__).parents[2]
CHARACTERS = string.printable + "é…•\x00"
ENDINGS = ("", "\x00 \n\x00")
SHORT, LONG = 4_000, 32_000
_METHODS = {"match", "fullmatch", "search", "sub", "subn", "split", "findall", "finditer"}
_CATEGORIES = {"DIGIT": r"\d", "SPACE": r"\s", "WORD": r"\w"}


class Regex(NamedTuple):
    name: str
    pattern: re.Pattern[Any]
    method: str
    """The most expensive way in which the product uses the pattern."""


class Attack(NamedTuple):
    start: str
    unit: str
    ending: str

    def build(self, length: int) -> str:
        return self.start + self.unit * (length // len(self.unit)) + self.ending


def regexes(bench: Bench) -> None:
    """The patterns that take more than linear time. Two quadratic ones show that the attacks work."""
    controls = [Regex("", re.compile(r"\w*OutOfStock\w*"), "fullmatch"), Regex("", re.compile(r"a++$"), "search")]
    assert all(map(find_attack, controls))
    built_at_run_time = [
        Regex("secret names", Names(["tax_id"], []).fragment, "findall"),
        *(Regex(f"mentions of {each}", Mentions("order", each)._regex, "findall") for each in ("42", "a@a.example")),
    ]
    found = [regex for regex in [*find_regexes(), *built_at_run_time] if regex.name not in EXEMPT]
    attacks = [f"  {regex.name}: {attack}" for regex in found if (attack := find_attack(regex))]
    print(*attacks, sep="\n")
    bench.check(f"not linear, of {len(found)}", len(attacks), at_most=0, unit="patterns")


def find_regexes() -> Iterator[Regex]:
    """Yield the patterns in the globals of each module, and those that it passes to a function of `re`."""
    for path in sorted([*ROOT.glob("deadletters/**/*.py"), *ROOT.glob("queues/**/*.py")]):
        source = path.read_text()
        if "\nimport re\n" in source and "migrations" not in path.parts:
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
            named = list(_find_in_globals(module, source))
            yield from named
            patterns = {regex.pattern for regex in named}
            yield from (regex for regex in _find_in_calls(module, source) if regex.pattern not in patterns)


def _find_in_globals(module: str, source: str) -> Iterator[Regex]:
    nodes = list(ast.walk(ast.parse(source)))
    for name, value in list(vars(import_module(module)).items()):
        if re.search(rf"^{name}\b.* = ", source, re.MULTILINE):
            for pattern in _find_patterns(value):
                yield Regex(f"{module}.{name}", pattern, _find_method(name, nodes))


def _find_in_calls(module: str, source: str) -> Iterator[Regex]:
    namespace = vars(import_module(module))
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(func=ast.Attribute(value=ast.Name(id="re"), attr=method)) if method != "escape":
                with suppress(NameError):  # The pattern is built from local variables.
                    pattern = re.compile(eval(ast.unparse(node.args[0]), namespace), _get_flags(node, namespace))
                    yield Regex(module, pattern, method if method.endswith("match") else "findall")


def _get_flags(call: ast.Call, namespace: dict[str, Any]) -> int:
    last = ast.unparse([*call.args, *(keyword.value for keyword in call.keywords)][-1])
    return eval(last, namespace) if re.match(r"re\.[A-Z]|_FLAGS", last) else 0


def _find_patterns(value: Any, depth: int = 3) -> Iterator[re.Pattern[Any]]:
    if isinstance(value, re.Pattern):
        yield value
    elif depth and isinstance(value, list | tuple | dict):
        for item in value.items() if isinstance(value, dict) else value:
            yield from _find_patterns(item, depth - 1)


def _find_method(name: str, nodes: list[ast.AST]) -> str:
    methods = {
        node.attr
        for node in nodes
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id == name
    } & _METHODS
    if not methods or methods - {"match", "fullmatch", "search"}:
        return "findall"
    return next(method for method in ("search", "fullmatch", "match") if method in methods)


def find_attack(regex: Regex, attempts: int = 600) -> Attack | None:
    """Return a text for which the pattern's CPU time grows much faster than the length, or None."""
    attacks = sorted(set(_build_attacks(regex.pattern)))
    chosen = random.Random(0).sample(attacks, min(attempts, len(attacks)))
    slowest = 0.0005
    for attack in chosen:
        # A bounded quantifier can make every text slow, so only those that are slower than any before are tried.
        if _measure(regex, attack, SHORT) < slowest:
            continue
        short = min(_measure(regex, attack, SHORT) for _attempt in range(3))
        # Linear time grows 8-fold, and quadratic time 64-fold. Noise only adds time, so all attempts must agree.
        if short > 0.5 or all(_measure(regex, attack, LONG) > 28 * short for _attempt in range(3)):
            return attack
        slowest = max(slowest, 1.5 * short)
    return None


def _measure(regex: Regex, attack: Attack, length: int) -> float:
    text = attack.build(length)
    subject = text.encode() if isinstance(regex.pattern.pattern, bytes) else text
    started = time.thread_time()
    getattr(regex.pattern, regex.method)(subject)
    return time.thread_time() - started


def _build_attacks(pattern: re.Pattern[Any]) -> Iterator[Attack]:
    tree, chooser = _parser.parse(pattern.pattern, pattern.flags), random.Random(0)
    # The characters that a pattern names are the likeliest to fit two of its parts.
    preferred = "aA1 " + "".join(sorted(set(str(pattern.pattern)) & set(" .-_:/,=\"'(<@\\")))
    for _sample in range(20 + len(pattern.pattern) // 10):
        parts = list(_build_match(tree, chooser, chooser.choice(preferred)))
        for start in range(len(parts)):
            for end in range(start + 1, min(start + 5 if start else 40, len(parts)) + 1):
                for ending in ENDINGS:
                    yield Attack("".join(parts[:start]), "".join(parts[start:end]), ending)


# complexipy: ignore (a parser with one branch per operator)
def _build_match(tree: Any, chooser: random.Random, favourite: str) -> Iterator[str]:  # noqa: C901 - as above
    """Yield the parts of a text that probably matches. A run of literal characters is one part."""
    literal = ""
    for operator, argument in tree:
        if operator.name == "LITERAL":
            literal += chr(argument)
            continue
        if literal:
            yield literal
            literal = ""
        children = []
        match operator.name:
            case "IN" | "ANY" | "NOT_LITERAL":
                characters = _list_characters(operator.name, tuple(argument) if operator.name == "IN" else argument)
                yield favourite if favourite in characters and chooser.random() < 0.8 else chooser.choice(characters)
            case "BRANCH":
                children = [chooser.choice(argument[1])]
            case "SUBPATTERN":
                children = [argument[-1]]
            case "ATOMIC_GROUP":
                children = [argument]
            case "ASSERT" | "ASSERT_NOT":
                children = [argument[1]] if chooser.random() < 0.3 else []
            case "MAX_REPEAT" | "MIN_REPEAT" | "POSSESSIVE_REPEAT":
                count = min(argument[0], 50) or int(chooser.random() < 0.7)
                parts = [part for _copy in range(count) for part in _build_match(argument[2], chooser, favourite)]
                yield from ["".join(parts)] if count > 1 and parts else parts
        for child in children:
            yield from _build_match(child, chooser, favourite)
    if literal:
        yield literal


@cache
def _list_characters(operator: str, argument: Any) -> str:
    if operator != "IN":
        return CHARACTERS.replace("\n" if operator == "ANY" else chr(argument), "")
    members = ""
    for kind, value in argument:
        if kind.name == "CATEGORY":
            escape = _CATEGORIES[value.name.rpartition("_")[2]]
            members += escape.upper() if "NOT" in value.name else escape
        elif kind.name == "RANGE":
            members += f"\\U{value[0]:08x}-\\U{value[1]:08x}"
        else:
            members += "^" if kind.name == "NEGATE" else f"\\U{value:08x}"
    return "".join(re.findall(f"[{members}]", CHARACTERS)) or "a"
