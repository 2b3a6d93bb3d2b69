"""Find the values that follow a secret name in free text, such as `password=x` or `{"name": "token", "value": "x"}`."""

import re
from collections.abc import Iterator

from queues.masking.secrets.formats import Span
from queues.masking.secrets.names import Kind, Names
from queues.masking.secrets.values import (
    is_diagnosis,
    is_empty,
    is_error_code,
    is_known_word,
    is_plain_word,
    is_secret_string,
    looks_generated,
)

NAME_FIELDS = ("name", "key", "field", "header", "type", "parameterkey", "parametername")
VALUE_FIELDS = ("value", "values", "id", "parametervalue")
"""In an object such as {"name": "password", "value": "x"}, a name field decides whether the value fields are secret."""

COMMON_FIELDS = ("email", "username", "user", "name", "id", "user_id", "phone", "password_confirmation")
"""With one of these, a pair such as ["password", "email"] is a list of fields rather than a name and its value."""

_CONTEXT = 100
"""How many characters are read on each side of a name or value to tell what it is."""
_FLAGS = re.IGNORECASE | re.VERBOSE

_QUOTE = r"""\\{0,8}["'`]"""  # Backslashes precede the quotes of JSON that is nested in a JSON string.
_STRING = r"""(?: "(?>[^"\\\n]++|\\.)*+"? | '(?>[^'\\\n]++|\\.|'')*+'? | \\{1,8}"[^"\n]*+"? | \\{1,8}'[^'\n]*+'? )"""
_DELIMITER = r"""[,;&"'<>{}\])]"""
# A delimiter belongs to an unquoted value if more of the value follows it, rather than the next name or a tag.
_UNQUOTED = rf"""
    (?> [^\s,;&"'<>{{}}\])]
      | (?: [,;&] | ["'] (?!{_DELIMITER}) ) (?! [\s"'<] | \Z | [A-Za-z_][\w.%\[\]-]{{0,40}}+ (?:=|:\s) )
      | (?!</) [<>{{}}\])]{{1,4}}+ (?! [\s"',;&<>{{}}\])] | \Z )
    )
"""
_SCHEME = r"(?> (?:basic|bearer|digest|token|apikey|api-key|bot|jwt|key|oauth|splunk|ssws) [ ]++ )"
_SCHEME_WORD = re.compile(_SCHEME, _FLAGS)
_VALUE = re.compile(
    rf"""
      [|>][-+]? (?> \r?\n [ ]++ [^\n]*+ )++                                         # a YAML block
    | {_SCHEME}?+
      (?: [\w.]{{1,40}}+ \( (?> [^"'()\n]{{0,40}}+ {_STRING} ){{1,4}}+ \)?             # Secret('x')
        | [brufn]{{0,2}} (?P<string> {_STRING} ) (?: (?!{_DELIMITER}) {_UNQUOTED}++ )?  # "x" or b'x'
        | (?: \$\{{ [\w.]{{1,80}}+ \}} | < [\w ]{{1,30}}+ > ) {_UNQUOTED}*+            # ${{NAME}} or <none>
        | [\[({{] (?> {_STRING} | [^"'\[\](){{}}\n] )*+ [\])}}] {_UNQUOTED}*+        # a flat collection
        | [\[({{] [ ]*+ \r?\n (?> [ \t]++ [^\n]*+ \n? )++                           # an indented one
        | [\[({{] [^\n]*+                                                           # a nested one: the whole line
        | (?P<word> {_UNQUOTED}++ )
      )
    """,
    _FLAGS,
)
_ASSIGN = rf"""
    (?P<closing> {_QUOTE} | \] ){{0,2}}
    (?P<operator> :[ ](?:str|string|bytes)[ ]=[ ] | [ \t]*+ (?: ===?[ ] | =>? | :(?!:)=? ) [ \t]*+ )
    (?: \s++ (?= ["'\[{{] | (?<=[ \t]) [^\s:]++ \s*+ \Z | (?<=[ \t]) [^\s:]++ \r?\n ) )?
"""
_AFTER_NAME = re.compile(
    rf"""
      {_ASSIGN}
    | (?P<comma> {_QUOTE} , \s*+ )
    | (?P<tag> (?: \s [^<>]{{0,200}}+ )? > )
    | (?P<space> [ \t]++ | (?= \( ['"] ) \( )
    """,
    _FLAGS,
)
# Matches the text before a fragment, reversed: the start of the name, and then the word before it.
_BEFORE_FRAGMENT = re.compile(r"(?P<name>[\w.-]*+)(?:[ ](?P<word>[A-Za-z2]++))?")
_BEFORE_SECRET_KEY = ("?", "&", "invalid ", "incorrect ", "wrong ")
_PAIR_START = re.compile(rf"[\[(]\s*+b?{_QUOTE}\Z")
_PAIR_END = re.compile(rf"b?({_STRING}|\d++)(?!,[ ]?['\"])", _FLAGS)
_TAG_START = re.compile(r"<(?:[\w.-]++:)?\Z")
_ELEMENT_TEXT = re.compile(r"<!\[CDATA\[(?>[^\]]|\](?!\]>))*+(?:\]\]>)?|[^<…]++(?=</|…|\Z)")
_HEADER_VALUE = re.compile(r"""(?> = (?: "[^"\r\n]*+"? | '[^'\r\n]*+'? ) | [^\r\n"'] )++""", _FLAGS)
_MORE_WORDS = re.compile(r"(?>[ ][^\s=:;,'\"]{1,30}+){1,30}+(?=[;\r\n]|\Z)")
_PROSE = re.compile(r"[.,:;]?[ ][A-Za-z][a-z']*+(?![\w=+/-])")
_NEXT_ASSIGNMENT = re.compile(r"[A-Za-z_]++=[^=\s]")
_FIRST_MESSAGE = re.compile(
    rf"""\[ \s*+ (?: \w{{1,30}} \( (?:string=|\[)? | \{{ ['"]message['"]:[ ]? )? ({_STRING})""", _FLAGS
)
_WORDS_BEFORE_VALUE = re.compile(
    r"""
    (?: for [ ] (?:user[ ])? \S{1,60} (?: : | [ ]is ) [ ] )?
    (?> (?: is | was | to | value | header | provided | given | received | used | supplied | invalid | expired | revoked
          | incorrect | rejected | not | found | set | changed | reset | mismatch | expected | got | unknown )
        :? [ ] ){0,4}+
    """,
    _FLAGS,
)
_LIKE_PASSWORD = re.compile(r"(?!\d{4}-\d\d|v?\d+\.\d|\d+[a-z]{1,4}\Z|\w+=|.*@.*\.)(?=.*(?:\d|[!#$@]))\S{4}")
_QUOTED_PASSWORD = re.compile(r"""[A-Za-z]?\\*+['"][^\s,:)].*['"]""")
_USER_AND_PASSWORD = re.compile(r"[\w.@-]++:(?!//)\S{4,}+")
_SENTENCE = re.compile(r"""[A-Za-z][a-z/'-]{0,14}+[.:]? [A-Za-z"/][a-z']*+(?![\w=+-])|[45]\d\d [A-Z]""")
_FAILED_ACTION = re.compile(
    r"(?:failed to|unable to|cannot|can't|could not|couldn't|error) \w++ (?:(?!with|using)\w++ ){0,2}\Z", re.IGNORECASE
)
_ERROR_CODE = re.compile(
    r"""
    (?: error= | ['"(\[] | \(['"] (?= \w++:[ ] ) )?
    (?P<code> [a-z]\w*+ (?> [./-][a-z]\w*+ )*+ )
    (?: (?: (?<=error) | (?<=exception) ) \( (?! b?['"] [a-z_-]*+ \d [\w-]{7} ) | [.,:;'")\]}]*+ (?: \s | \Z ) )
    """,
    _FLAGS,
)
# How Microsoft's sign-in, OSError and requests start their messages, and the body of an error response.
_ERROR_START = re.compile(
    r"""
      AADSTS\d{5,7}\b | \[ (?:Errno|WinError|SSL:) [ ] | <Response[ ] | \('Connection[ ]
    | (?:b')? \{ [ ]? \\?['"]
      (?: ok['"]:[ ]?[Ff]alse
        | (?:errors?|error_description|detail) \\?['"]: [\s\[{]*+ (?: \\?['"]\w | [Tt]rue | [1-9] ) )
    """,
    re.VERBOSE,
)
_NOT_A_TOKEN = re.compile(r"""['"]?[^\w\s\[{(|>'"]{0,3}|[45]\d\d""")  # Punctuation, or an HTTP status

# Source code in a traceback
_SOURCE_LINE = re.compile(r"""", line \d++[^\n]*+(?:\n {4}[^\n]*+)*?\n {4}(?>[^"'\n]|"[^"\n]*+"|'[^'\n]*+')*+\Z""")
_VARIABLE = re.compile(r"[A-Za-z_]++(?>\.[A-Za-z_]\w*+)*+(?![^\s,:)}])")
_EXPRESSION = re.compile(
    r"""
      (?: await | new ) [ ] \w
    | (?: self | this | settings | request | req | os | process | config ) \. [A-Za-z_.]++ (?![^\s,;()\[])
    | (?= [A-Za-z]*+ [_.] | (?<=[ ]) | [a-z]++ (?: \(\) | \[['"] ) ) [A-Za-z_] [\w.]{0,80}+
      [(\[] (?: $ | (?=[\w*'"(\[{)]) .+? (?<=[)\],(]) (?![^\s,;.]) )
    """,
    re.VERBOSE | re.MULTILINE,
)
_LITERAL_NAME = re.compile(
    r"""
    (?: \[ | \w= | (?:get\w*+|pop|env|fetch|config|header|code)\( (?:\w++,[ ])? ) (['"]) [\w ./:-]*+ \1  # a name
    | (['"]) [ ,.:;=/]*+ \2 | (['"]) (?: [HRE]S\d{3} | (?:Bearer|Basic|Token)[ ]? ) \3
    """,
    _FLAGS,
)
_TEMPLATE = re.compile(r"""f?["']?(?:(?:Bearer|Basic|Token) )?(?:\$?\{[A-Za-z_.]++\}|\$[A-Z_]++|%s)?["']?""")

_NAME_OR_VALUE_FIELD = re.compile(
    rf"""
    \b (?: (?: {"|".join(NAME_FIELDS)} ) {_QUOTE}? \s*+ [=:]>? \s*+ (?: b?{_QUOTE} )? (?P<name> [\w.-]++ )
         | (?: {"|".join(VALUE_FIELDS)} ) {_QUOTE}? \s*+ [=:]>? \s*+ )
    | (?P<object_boundary> [{{}}<>()] | ^[ ]*+-[ ] )
    """,
    _FLAGS | re.MULTILINE,
)
# Errors and statements that name their columns apart from the values. The key is a text that each match contains.
_COLUMN_PATTERNS = {
    ")=(": r"\bkey \((?P<names>[^\n=]{1,300})\)=\((?P<values>.*?)"
           r"(?=\) (?:already exists|is not|is still|conflicts)|\)?\.?$)",
    "values": r"\((?P<names>[^()]{1,1000}+)\)\s*+values\s*+\((?![%$?:])(?P<values>(?>'[^']*+'?|[^'\n;)]|\)(?=[,)]))*+)",
    "duplicate entry": r"duplicate entry '(?P<values>.{0,300}?)' for key '(?P<names>[\w.]++)",
    "[parameters: (": r"\[SQL: (?P<names>[^\[\]]{1,2000}+)\]\s\[parameters: \((?P<values>.*?)(?=\)\]|$)",  # SQLAlchemy
    "form-data": r"""form-data; name="(?P<names>[\w-]++)"(?:\r?\n|\\r\\n){2}(?P<values>.*?)(?=\r|\\r|$)""",
    "input_value=": r"^(?P<names>[\w.]++)\n  [^\n]{0,300}?input_value=(?P<values>.*?)(?=, input_type|$)",  # Pydantic
}  # fmt: skip
_COLUMNS = [(trigger, re.compile(pattern, re.I | re.MULTILINE)) for trigger, pattern in _COLUMN_PATTERNS.items()]


def find_by_name(text: str, lowercase: str, names: Names) -> Iterator[Span]:
    """Yield the offsets of the values that have a secret name."""
    position, has_secret_name = 0, False
    for fragment in names.fragment.finditer(lowercase):
        end = fragment.end()
        if end <= position:
            continue
        left = text[max(fragment.start() - _CONTEXT, 0) : fragment.start()]
        reverse = next(_BEFORE_FRAGMENT.finditer(left[::-1]))
        start = fragment.start() - len(reverse["name"])
        name, before = text[start:end], left[: len(left) - len(reverse["name"])]
        if before.endswith("\\") and name[0] in "nrt":  # An escaped line break
            name, before = name[1:], "\n"
        kind = names.get_kind(name)
        has_secret_name = has_secret_name or kind is not None
        separator = _AFTER_NAME.match(text, end)
        if not separator:
            continue
        if reverse["word"]:
            word = reverse["word"][::-1]
            kind = _get_kind_of_phrase(word, name, kind, separator[0], names)
        if kind is None and name in ("key", "code") and before.lower().endswith(_BEFORE_SECRET_KEY):
            kind = Kind.POSSIBLE
        if kind and (span := _find_value(text, name, kind, before, separator)):
            position = span[1]
            yield span
    if has_secret_name:
        yield from _find_in_objects(text, names)
        yield from _find_in_columns(text, lowercase, names)


def _get_kind_of_phrase(word: str, name: str, kind: Kind | None, separator: str, names: Names) -> Kind | None:
    """Return the kind of a name that follows a word, as in "API key: x" or "page token: x"."""
    if kind in (None, Kind.POSSIBLE) and not names.is_secret(word) and names.is_secret(f"{word}_{name}"):
        return names.get_kind(f"{word}_{name}")
    # Before "=", the word is more likely to be a verb, as in "cannot sync token=x".
    if "=" not in separator and word.lower() in ("page", "continuation", "pagination", "idempotency", "unexpected"):
        return kind and names.get_kind(f"{word}_{name}")
    return kind


def _find_value(text: str, name: str, kind: Kind, before: str, separator: re.Match[str]) -> Span | None:
    """Return the offsets of the secret after a name, if there is one. `before` is the text before the name."""
    start = separator.end()
    if separator["operator"]:
        return _find_assigned_value(text, name, kind, before, separator)
    if separator["tag"] and _TAG_START.search(before):
        element = _ELEMENT_TEXT.match(text, start)
        return element.span() if element and is_secret_string(name, kind, element[0].strip()) else None
    if separator["tag"]:  # The ">" was a later, unrelated one.
        start = separator.start() + 1
    is_option = name.startswith("-") and not name.startswith("--no-")
    if separator["comma"] and not is_option and not _PAIR_START.search(before):
        return None
    if not is_option and not separator["comma"]:
        return _find_in_prose(text, name, kind, start)
    if text[start : start + 2].lstrip("'\"").startswith("-"):
        return None
    if not is_option and (not (pair := _PAIR_END.match(text, start)) or pair[1].strip("\\'\"") in COMMON_FIELDS):
        return None
    value = _VALUE.match(text, start)
    if not value or (value["word"] and is_known_word(value["word"]) and _PROSE.match(text, value.end())):
        return None
    return value.span() if is_secret_string(name, kind, _unquote(value)) else None


def _find_assigned_value(text: str, name: str, kind: Kind, before: str, separator: re.Match[str]) -> Span | None:
    start, operator = separator.end(), separator["operator"]
    line = text[start : start + _CONTEXT].partition("\n")[0]
    is_label = operator.strip() == ":" and not separator["closing"]
    if is_label and before.endswith("//"):
        return None  # A host or a user in a URL
    if is_label and (before.endswith("/") or (operator == ":" and before.endswith(":"))):
        kind = Kind.POSSIBLE  # The end of a path, or a part of a key such as an ARN
    if kind is Kind.POSSIBLE:
        return _find_generated(text, name, start)
    if operator == "= " and _NEXT_ASSIGNMENT.match(line):
        return None
    if _is_source_code(text, name, before, separator, line):
        return None
    if is_label and operator != ":" and _is_message(name, kind, before, line):
        return _find_in_prose(text, name, Kind.TOKEN, start)
    if is_label and operator != ":" and (error := _match_error(name, kind, before, line)):
        return _find_in_prose(text, name, Kind.TOKEN, start + error.end()) if error[0].endswith(" ") else None
    if (message := _FIRST_MESSAGE.match(line)) and " " in message[1] and is_diagnosis(message[1].strip("\\'\"")):
        return None
    return _match_secret_value(text, name, kind, before, start, is_label=is_label)


def _match_secret_value(text: str, name: str, kind: Kind, before: str, start: int, *, is_label: bool) -> Span | None:
    """Return the offsets of the value at `start`, which may have several words, or None if it is not a secret."""
    value = _VALUE.match(text, start)
    if not value or not is_secret_string(name, kind, _unquote(value)):
        return None
    if _TEMPLATE.fullmatch(value[0]) and not (kind is Kind.PASSWORD and "{" in value[0]):  # ODBC quotes with braces.
        return None
    if value["word"] and is_label and name.lower().endswith(("cookie", "authorization", "-signature")):
        header = _HEADER_VALUE.match(text, start)
        if not header:
            return None
        return start, max(header.end(), value.end())
    # A password can contain spaces if it has a line of its own, or is part of a connection string.
    has_own_line = not before.rpartition("\n")[2].strip() and (is_label or name.isupper())
    if value["word"] and kind is Kind.PASSWORD and (has_own_line or before.endswith(";") or "phrase" in name.lower()):
        words = _MORE_WORDS.match(text, value.end())
        if words and " -" not in words[0] and words[0].split()[0] not in ("is", "was", "does", "must"):
            return start, words.end()
    return value.span()


def _is_message(name: str, kind: Kind, before: str, line: str) -> bool:
    """Return True if the line after "name: " is a message about the secret, as in "invalid token: expired"."""
    word, _, rest = line.partition(" ")
    word = word.rstrip(".,:;)]}'\"\r")
    if _SCHEME_WORD.match(line) and not is_diagnosis(rest):
        return all(is_known_word(word.strip(".,")) for word in rest.split()[:2])
    if is_diagnosis(line) or word in ("YES", "NO", "str", "string", "bytes"):
        return True
    if _SENTENCE.match(line) and (kind is not Kind.PASSWORD or _FAILED_ACTION.search(before)):
        return True
    if kind is Kind.PASSWORD:
        return name.lower() == "secret" and rest.startswith(("not found", "does not exist"))
    if is_known_word(word) or (_NOT_A_TOKEN.fullmatch(word) and kind is Kind.TOKEN):
        return True
    return name.isalpha() and _ends_with_word(before) and is_plain_word(word) and not word.isdigit()


def _match_error(name: str, kind: Kind, before: str, line: str) -> re.Match[str] | None:
    """Match the start of another program's error after "name: ", as in "cannot refresh token: invalid_grant"."""
    if name.lower().endswith("cookie"):
        return None
    if kind is Kind.PASSWORD:  # "Cannot read secret" is about a secret store, which has error codes of its own.
        is_expected = name.lower() in ("secret", "secrets") and bool(_FAILED_ACTION.search(before))
    else:
        is_expected = bool(_FAILED_ACTION.search(before)) or (name.isalpha() and _ends_with_word(before))
    match = _ERROR_CODE.match(line)
    return match if match and is_error_code(match["code"], kind, is_expected=is_expected) else _ERROR_START.match(line)


def _ends_with_word(before: str) -> bool:
    return before[-2:-1].isalpha() and before.endswith(" ")


def _is_source_code(text: str, name: str, before: str, separator: re.Match[str], line: str) -> bool:
    """Return True if the value is an expression, such as `get_token(user)`, that contains no literal secret."""
    start = separator.end()
    if _EXPRESSION.match(text[start - 1 : start + _CONTEXT], 1):
        expression = line if separator["operator"].startswith(" ") else re.split(r"(?<=[\w)\]]), \w++=", line)[0]
        return not re.search(r"""['"]|\d{4}""", _LITERAL_NAME.sub("", expression))
    if not (variable := _VARIABLE.match(line)):
        return False
    is_indented = before.rpartition("\n")[2].startswith("  ")
    if name == f"self.{variable[0]}" or (is_indented and line.startswith((f"{name})", f"{name}, "))):
        return True
    frame = text.rfind('", line ', max(start - 5 * _CONTEXT, 0), start)
    return frame >= 0 and bool(_SOURCE_LINE.match(text[frame:start]))


def _find_generated(text: str, name: str, start: int) -> Span | None:
    """Return the offsets of the value at `start` if it looks generated. Any other value is read only in part."""
    value = _VALUE.match(text, start, start + 2 * _CONTEXT)
    if value and value.lastgroup and is_secret_string(name, Kind.POSSIBLE, _unquote(value)):
        return (_VALUE.match(text, start) or value).span()
    return None


def _find_in_prose(text: str, name: str, kind: Kind, start: int) -> Span | None:
    """Find a secret that only spaces and a few words separate from its name, as in "the API key x is invalid"."""
    words = _WORDS_BEFORE_VALUE.match(text, start)
    start = words.end() if words else start
    value = _VALUE.match(text, start, start + 2 * _CONTEXT)
    if kind is Kind.POSSIBLE or not value or not value.lastgroup or is_empty(content := _unquote(value).rstrip(".:")):
        return None
    # `secret "x"` usually names a stored secret, whereas `PASSWORD 'x'` is the password.
    is_password = kind is Kind.PASSWORD and name.lower() not in ("secret", "secrets", "pass")
    is_found = (
        looks_generated(content)
        or (is_password and (_QUOTED_PASSWORD.match(value[0]) or name in ("requirepass", "masterauth")))
        or ((is_password or name == "AUTH") and _LIKE_PASSWORD.match(content))
        or (kind is Kind.CODE and content.isdigit() and len(content) >= 3)
        or (name.lower() in ("credentials", "creds") and _USER_AND_PASSWORD.fullmatch(content))
    )
    return (_VALUE.match(text, start) or value).span() if is_found else None


def _find_in_objects(text: str, names: Names) -> Iterator[Span]:
    """Find the value in objects such as `{"name": "password", "value": "x"}` written as JSON, YAML, XML or repr()."""
    offsets: list[int] = []  # The values seen in the current object; its name may come after them.
    name, position = "", 0
    for match in _NAME_OR_VALUE_FIELD.finditer(text):
        if match["object_boundary"]:
            offsets, name = [], ""
        elif not match["name"]:
            offsets.append(match.end())
        elif names.is_secret(match["name"]):
            name = match["name"]
        if name:
            for offset in offsets:
                if offset >= position and (value := _VALUE.match(text, offset)):
                    position = value.end()
                    if not is_empty(_unquote(value)):
                        yield value.span()
            offsets = []


def _find_in_columns(text: str, lowercase: str, names: Names) -> Iterator[Span]:
    """Yield the offsets of each list of values whose list of columns has a secret name."""
    for trigger, pattern in _COLUMNS:
        if trigger not in lowercase:
            continue
        for match in pattern.finditer(text):
            if any(names.is_secret(column) for column in re.findall(r"\w+", match["names"])):
                yield match.span("values")


def _unquote(value: re.Match[str]) -> str:
    """Return a match of `_VALUE` without its quotes, if it is nothing but a string."""
    string = value["string"]
    return string.lstrip("\\")[1:].rstrip("'\"").rstrip("\\") if string and value[0].endswith(string) else value[0]
