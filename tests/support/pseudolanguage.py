"""A language made of what makemessages collects, in wide letters: a word in plain ones was not translated."""

import json
import os
import re
import shutil
import string
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path

ROOT = Path(__file__).parents[2]
CODE = "xx"
WIDE = re.compile("[Ａ-ｚ]")
MARKUP = "<>"
"""Ends each translation that only Python uses; a page that holds it has not escaped one."""

_WIDENED = {ord(letter): ord(letter) + 0xFEE0 for letter in string.ascii_letters}
_KEPT = re.compile(r"(%\(\w+\)s|%+s|<[^>]*>|&\w+;)")
_HEAD = 'msgid ""\nmsgstr "Content-Type: text/plain; charset=UTF-8\\nPlural-Forms: nplurals=2; plural=n != 1;\\n"'


def make(place: Path) -> Path:
    """Collect, translate and compile the words; return the folder for LOCALE_PATHS."""
    for folder in ("templates", "deadletters"):
        shutil.copytree(ROOT / folder, place / folder, ignore=shutil.ignore_patterns("*.pyc", "sql"))
    (place / "locale").mkdir()
    collect = [sys.executable, "-m", "django", "makemessages", f"--locale={CODE}", "--verbosity=0"]
    subprocess.run(collect, cwd=place, env={**os.environ, "PYTHONPATH": str(ROOT)}, check=True, timeout=120)
    words = place / "locale" / CODE / "LC_MESSAGES" / "django.po"
    entries = words.read_text().replace('"\n"', "").split("\n\n")[1:]
    words.write_text("\n\n".join([_HEAD, *map(_translated, entries)]))
    subprocess.run(["msgfmt", "--check-format", "-o", words.with_suffix(".mo"), words], check=True, timeout=60)
    return place / "locale"


def _translated(entry: str) -> str:
    ending = "" if "templates/" in entry else MARKUP
    forms = [_widened(json.loads(text)) + ending for text in re.findall(r"(?m)^msgid\w* (.*)", entry)]
    keys = ["msgstr"] if len(forms) == 1 else ["msgstr[0]", "msgstr[1]"]
    lines = [f"{key} {json.dumps(form, ensure_ascii=False)}" for key, form in zip(keys, forms, strict=True)]
    return "\n".join([entry.partition("\nmsgstr")[0], *lines])


def _widened(text: str) -> str:
    parts = _KEPT.split(text)
    parts[::2] = [part.translate(_WIDENED) for part in parts[::2]]
    return "".join(parts)


class Reader(HTMLParser):
    """The texts of a page that are seen or heard, without code, keys and values as they are stored."""

    VERBATIM = ("code", "pre", "kbd", "textarea", "ins", "del")
    SAID = ("aria-label", "title", "placeholder", "alt", "data-caption")

    def __init__(self, page: str) -> None:
        super().__init__()
        self.texts: list[str] = []
        self.verbatim = 0
        self.feed(page)
        self.close()

    def handle_starttag(self, tag, attrs):
        self.verbatim += tag in self.VERBATIM
        self.texts += [value for name, value in attrs if name in self.SAID and value]

    def handle_endtag(self, tag):
        self.verbatim -= tag in self.VERBATIM

    def handle_data(self, data):
        if not self.verbatim:
            self.texts.append(data)
