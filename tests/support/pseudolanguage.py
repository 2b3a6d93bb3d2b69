"""A pseudo-locale that translates to full-width letters, so that untranslated text stands out as ASCII."""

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
"""Appended to translations used only in Python. Finding it in a page shows that one was not escaped."""

_WIDENED = {ord(letter): ord(letter) + 0xFEE0 for letter in string.ascii_letters}
_PLACEHOLDER = re.compile(r"(%\(\w+\)[sd]|%+s|<[^>]*>|&\w+;)")
_PO_HEADER = 'msgid ""\nmsgstr "Content-Type: text/plain; charset=UTF-8\\nPlural-Forms: nplurals=2; plural=n != 1;\\n"'


def build_catalog(directory: Path) -> Path:
    """Extract, translate and compile all messages. Return the directory for LOCALE_PATHS."""
    for folder in ("templates", "deadletters"):
        shutil.copytree(ROOT / folder, directory / folder, ignore=shutil.ignore_patterns("*.pyc"))
    (directory / "locale").mkdir()
    command = [sys.executable, "-m", "django", "makemessages", f"--locale={CODE}", "--verbosity=0"]
    subprocess.run(command, cwd=directory, env={**os.environ, "PYTHONPATH": str(ROOT)}, check=True, timeout=120)
    catalog = directory / "locale" / CODE / "LC_MESSAGES" / "django.po"
    entries = catalog.read_text().replace('"\n"', "").split("\n\n")[1:]
    catalog.write_text("\n\n".join([_PO_HEADER, *map(_translate_entry, entries)]))
    subprocess.run(["msgfmt", "--check-format", "-o", catalog.with_suffix(".mo"), catalog], check=True, timeout=60)
    return directory / "locale"


def _translate_entry(entry: str) -> str:
    ending = "" if "templates/" in entry else MARKUP
    forms = [_widen(json.loads(text)) + ending for text in re.findall(r"(?m)^msgid\w* (.*)", entry)]
    keys = ["msgstr"] if len(forms) == 1 else ["msgstr[0]", "msgstr[1]"]
    lines = [f"{key} {json.dumps(form, ensure_ascii=False)}" for key, form in zip(keys, forms, strict=True)]
    return "\n".join([entry.partition("\nmsgstr")[0], *lines])


def _widen(text: str) -> str:
    parts = _PLACEHOLDER.split(text)
    parts[::2] = [part.translate(_WIDENED) for part in parts[::2]]
    return "".join(parts)


class TextExtractor(HTMLParser):
    """Collects a page's visible and screen-reader text, skipping code and stored values."""

    VERBATIM = ("code", "pre", "kbd", "textarea", "ins", "del")
    TEXT_ATTRIBUTES = ("aria-label", "title", "placeholder", "alt", "data-caption")

    def __init__(self, page: str) -> None:
        super().__init__()
        self.texts: list[str] = []
        self.verbatim_depth = 0
        self.feed(page)
        self.close()

    def handle_starttag(self, tag, attrs):
        if tag in self.VERBATIM:
            self.verbatim_depth += 1
        self.texts += [value for name, value in attrs if name in self.TEXT_ATTRIBUTES and value]

    def handle_endtag(self, tag):
        if tag in self.VERBATIM:
            self.verbatim_depth -= 1

    def handle_data(self, data):
        if not self.verbatim_depth:
            self.texts.append(data)
