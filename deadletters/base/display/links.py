"""Build links to external tools from the URL templates in the `LINKS` and `SUBJECT_LINKS` settings.

A template is a URL with placeholders, such as "https://jaeger.example/trace/{trace_id}". Each entry of `LINKS` is a
dictionary with one template for each *kind* of link ("code", "logs" and so on). Its "source" and "type" patterns select
the letters that it applies to. For example:

    {"source": "billing", "root": "/app", "code": "https://git.example/billing/blob/{build}/{path}#L{line}"}

`SUBJECT_LINKS` has one template for each subject type. See `docs/how-to/links.md`.

Templates are trusted, but the values that fill them come from messages and are not. Each `get_*_url()` function returns
"" if it cannot build a safe link.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from fnmatch import fnmatchcase
from urllib.parse import quote

from deadletters.conf import conf
from deadletters.models.activity import ERASED
from queues.conf import UNVERSIONED
from queues.core.sources import SHORT_NAMES
from queues.masking.text import MASK, mask_subject, mask_text

MAX_URL_LENGTH = 4_000
"""About half the length that common servers accept. A sign-in redirect encodes a URL again, which makes it longer."""

LOG_KINDS = ("logs", "trace")
"""The kinds of link that open a log or trace viewer. Their templates are called *log templates* below."""
HEADER = "header:"
"""The prefix of a placeholder for a message header, as in `{header:request_id}`."""

_LOG_PLACEHOLDERS = ["id", "trace_id", f"{HEADER}NAME", "task", "source", "from", "to", "from_ms", "to_ms"]
# The `(required, optional)` placeholders of each kind of link.
_PLACEHOLDERS: dict[str, tuple[list[str], list[str]]] = {
    "code": (["path"], ["build", "line"]),
    "compare": (["previous", "build"], []),
    "issue": ([], ["title", "body"]),
    "logs": ([], _LOG_PLACEHOLDERS),
    "trace": ([], _LOG_PLACEHOLDERS),
    "subject": (["id"], []),
}
# The keys that an entry of `LINKS` may have.
_KEYS = ("source", "type", "root", "code", "compare", "issue", *LOG_KINDS)
_PLACEHOLDER = re.compile(r"\{([^{}]*)\}")
# A log template can contain JSON. This pattern matches `{trace_id}`, but not `{"a":1}`.
_LOG_PLACEHOLDER = re.compile(r"(\{[\w.:-]+\})")
# The values that are safe in a log link. The log viewer decodes a value and puts it in a query, where a quote or a
# backslash would change the query's meaning.
_LOG_VALUE = re.compile(r"[\w .:/=;,@+|-]{1,500}")
# A scheme, host and optional port, such as "https://git.example:8443".
_ORIGIN = re.compile(r"https?://(?:[\w.-]+|\[[\da-f:]+\])(?::\d{1,5})?(?=[/?#]|\Z)", re.IGNORECASE)
# A character that must be percent-encoded: a brace, backslash, whitespace, control character or stray "%".
_UNESCAPED = re.compile(r"[{}\\\s\x00-\x1f]|%(?![\da-fA-F]{2})")
# A value with one of these markers was masked, erased or truncated, so a link built from it would be wrong.
_REDACTION_MARKERS = (MASK, ERASED, "… (truncated, ", "… (cut, ")


def find_problems() -> Iterator[str]:
    """Yield an error message for each mistake in the `LINKS` and `SUBJECT_LINKS` settings.

    The messages never quote a URL, because it may contain credentials.
    """
    entries, subjects = conf().links, conf().subject_links
    if not isinstance(entries, list | tuple):
        yield "LINKS must be a list of dictionaries."
        entries = []
    for index, entry in enumerate(entries):
        yield from _find_entry_problems(f"LINKS[{index}]", entry)
    if not isinstance(subjects, Mapping):
        yield "SUBJECT_LINKS must be a dictionary of URL templates by subject type."
        return
    for subject_type, template in subjects.items():
        if problem := _check_template(template, "subject"):
            yield f"SUBJECT_LINKS[{subject_type!r}] {problem}."


def _find_entry_problems(name: str, entry: object) -> Iterator[str]:
    if not (isinstance(entry, Mapping) and all(isinstance(value, str) and value for value in entry.values())):
        yield f"{name} must be a dictionary of non-empty strings."
    elif unknown := [key for key in entry if key not in _KEYS]:
        yield f"{name} has the unknown key {unknown[0]!r}. Use {', '.join(_KEYS)}."
    elif "code" in entry and "root" not in entry:
        yield f'{name} needs "root", the directory of the repository in tracebacks, such as "/app".'
    else:
        for kind in _PLACEHOLDERS:
            if kind in entry and (problem := _check_template(entry[kind], kind)):
                yield f"{name}[{kind!r}] {problem}."


def _check_template(template: object, kind: str) -> str:
    """Return the first problem of a URL template, such as "must contain {id}", or "" if it is valid."""
    if not isinstance(template, str) or not _ORIGIN.match(template):
        return "must start with http:// or https:// and a host without placeholders or credentials"
    required, optional = _PLACEHOLDERS[kind]
    if kind in LOG_KINDS:
        template = _encode_literals(template)
    # Any header name is valid, so `{header:request_id}` is checked as `{header:NAME}`.
    names = [re.sub(f"^{HEADER}.+", f"{HEADER}NAME", name) for name in _PLACEHOLDER.findall(template)]
    if kind in LOG_KINDS and not names:
        return "must contain a placeholder, such as {id} or {trace_id}, whose braces are not percent-encoded"
    if unknown := [name for name in names if name not in required + optional]:
        allowed = ", ".join("{" + name + "}" for name in required + optional)
        return f"has the unknown placeholder {{{unknown[0]}}}. Use {allowed}"
    if missing := [name for name in required if name not in names]:
        return f"must contain {{{missing[0]}}}"
    if match := _UNESCAPED.search(_PLACEHOLDER.sub("_", template)):
        return f"contains {match[0]!r}, which must be written as {quote(match[0])}"
    if kind == "issue" and "{" in template.partition("?")[0]:
        return "must have its placeholders in the query string"
    # Leave room in the URL for the values of the placeholders.
    limit = MAX_URL_LENGTH // 2 if kind in LOG_KINDS else MAX_URL_LENGTH // 4
    if len(template) > limit:
        return f"must have at most {limit:,} characters"
    return ""


def _encode_literals(template: str) -> str:
    """Percent-encode the braces, quotes and spaces in a log template, except for the placeholders themselves.

    The URL of a log viewer often contains JSON or a query. Users can thus write that part of the template unencoded.
    """
    parts = _LOG_PLACEHOLDER.split(template)  # Literal text is at the even indexes, and placeholders at the odd ones.
    parts[::2] = [quote(part, safe="%/:?#[]@!$&'()*+,;=") for part in parts[::2]]
    return "".join(parts)


def get_templates(source: str, message_type: str) -> Mapping[str, str]:
    """Return the first entry of the `LINKS` setting that matches a letter's source and message type.

    The result is an empty mapping if no entry matches, or if the link settings have any mistake.
    """
    if any(find_problems()):
        return {}
    names = (source, SHORT_NAMES.get(source, source))  # A built-in queue has two names, such as "wh_inbox" and "inbox".
    for entry in conf().links:
        is_source = any(fnmatchcase(name, entry.get("source", "*")) for name in names)
        if is_source and fnmatchcase(message_type, entry.get("type", "*")):
            return entry
    return {}


def get_code_url(templates: Mapping[str, str], build: str, file: str, line: str) -> str:
    """Return the URL of a line of code in the repository, or "" if there is no safe link.

    Args:
        templates: An entry of the `LINKS` setting. Its "root" is the path under which the repository's files appear in
            tracebacks, such as "/app". The root may contain wildcards. A file outside the root gets no link.
        build: The build on which the task failed.
        file, line: The path and line number of a frame in a masked traceback.
    """
    if "code" not in templates:
        return ""
    root_patterns = re.split(r"[/\\]", templates["root"].rstrip("/\\"))
    segments = re.split(r"[/\\]", file)
    path = segments[len(root_patterns) :]
    # Compare each leading segment of the file's path with the corresponding segment of the root.
    is_below_root = all(map(fnmatchcase, segments, root_patterns, strict=False))
    if not is_below_root or "" in path:
        return ""
    return _fill(templates["code"], build=_clean_build(build), path="/".join(path), line=line)


def get_compare_url(templates: Mapping[str, str], previous: str, build: str) -> str:
    """Return the URL of the changes between two builds."""
    return _fill(templates.get("compare", ""), previous=_clean_build(previous), build=_clean_build(build))


def get_issue_url(templates: Mapping[str, str], title: str, body: str) -> str:
    """Return the URL of the issue tracker's form for a new issue. `title` and `body` must already be masked."""
    return _fill(templates.get("issue", ""), title=title, body=body)


def get_log_url(template: str, get_value: Callable[[str], str]) -> str:
    """Return the URL of a letter's logs or trace, or "" if a value is missing, secret or unsafe in a log query.

    `get_value` takes the name of a placeholder in `template`, such as "trace_id", and returns its value.
    """
    template = _encode_literals(template)
    values = {name: get_value(name) for name in _PLACEHOLDER.findall(template)}
    is_safe = all(_LOG_VALUE.fullmatch(value) and mask_text(value) == value for value in values.values())
    return _fill(template, **values) if is_safe else ""


def get_object_url(subject_type: str, subject_id: str) -> str:
    """Return the URL of an order or other subject in an external application, or "" if there is no safe link."""
    if any(find_problems()) or subject_type not in conf().subject_links:
        return ""
    is_masked = mask_subject(subject_type, subject_id) != subject_id
    return "" if is_masked else _fill(conf().subject_links[subject_type], id=subject_id)


def _clean_build(build: str) -> str:
    """Return a build's masked name for use in a URL, or "" if the build has no name or its name is too long."""
    return "" if build == UNVERSIONED or len(build) > MAX_URL_LENGTH else mask_text(build)


def _fill(template: str, **values: str) -> str:
    """Replace the placeholders of a URL template with percent-encoded values, and return the URL.

    Return "" if the URL is too long, or if a value is empty, is redacted, or has a "." or ".." path segment.
    """
    # The title and body of a new issue are free text, so they are not checked.
    for name in set(_PLACEHOLDER.findall(template)) - {"title", "body"}:
        value = values[name]
        if not value:
            return ""
        # Refuse path traversal. Percent-encoding would not prevent it: browsers treat %2E%2E as "..", and some servers
        # decode %2F to "/" before they resolve the path.
        segments = re.split(r"[/\\]", value)
        if "." in segments or ".." in segments:
            return ""
        if any(marker in value for marker in _REDACTION_MARKERS):
            return ""
    # Slashes are encoded too, except in a file's path.
    url = _PLACEHOLDER.sub(lambda match: quote(values[match[1]], safe="/" if match[1] == "path" else ""), template)
    return url if len(url) <= MAX_URL_LENGTH else ""
