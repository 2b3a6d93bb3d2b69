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
"""Matches a full-width letter, and therefore detects translated text."""
MARKUP = "<>"
"""Appended to each translation that no template uses. If a page contains it, a translation was not HTML-escaped."""

# In Unicode, the full-width form of an ASCII letter is 0xFEE0 code points higher.
_WIDENED = {ord(letter): ord(letter) + 0xFEE0 for letter in string.ascii_letters}
# Matches the parts of a message that must not be translated, such as "%(name)s", "%s", "<a>" and "&amp;".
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
    # Join strings that continue on the next line, split the file into entries, and drop the header entry.
    entries = catalog.read_text().replace('"\n"', "").split("\n\n")[1:]
    catalog.write_text("\n\n".join([_PO_HEADER, *map(_translate_entry, entries)]))
    subprocess.run(["msgfmt", "--check-format", "-o", catalog.with_suffix(".mo"), catalog], check=True, timeout=60)
    return directory / "locale"


def _translate_entry(entry: str) -> str:
    """Return an entry of a .po file with `msgstr` filled in, for the singular and for any plural."""
    ending = "" if "templates/" in entry else MARKUP
    forms = [_widen(json.loads(text)) + ending for text in re.findall(r"(?m)^msgid\w* (.*)", entry)]
    keys = ["msgstr"] if len(forms) == 1 else ["msgstr[0]", "msgstr[1]"]
    lines = [f"{key} {json.dumps(form, ensure_ascii=False)}" for key, form in zip(keys, forms, strict=True)]
    return "\n".join([entry.partition("\nmsgstr")[0], *lines])


def _widen(text: str) -> str:
    """Replace the ASCII letters in `text` with full-width letters, except in placeholders and HTML markup."""
    parts = _PLACEHOLDER.split(text)  # The placeholders are at the odd indexes.
    parts[::2] = [part.translate(_WIDENED) for part in parts[::2]]
    return "".join(parts)


class TextExtractor(HTMLParser):
    """Collects the visible and screen-reader text of an HTML page in `texts`.

    Text inside the `VERBATIM` elements is skipped, because those show code and stored values, which are not translated.
    """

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
