"""Find the constraint or column that a database error names, so that each one gets its own group.

One INSERT can violate several constraints with the same stack trace and error code. The rules match the English
messages of each database, whichever driver or language has reported them, and capture only names from the schema.
"""

import re

from deadletters.contents.errors.codes import MAX_SEARCHED_LENGTH
from deadletters.contents.errors.statements import mask_source

_QUOTE = r"""\\?["'`]"""  # The `repr()` of a message may have escaped it.
_NAME = rf"""{_QUOTE}([^"'`\\]{{1,130}}+){_QUOTE}"""
_RULES = [
    re.compile(pattern)
    for pattern in (
        # PostgreSQL
        rf"violates (?:unique|foreign key|check|exclusion|RESTRICT setting of foreign key) constraint {_NAME}",
        rf"null value in column {_NAME}",
        # MySQL and MariaDB. A rejected value precedes the name and can imitate it, so the last name is taken.
        rf"\A(?>.*?Duplicate entry ).* for key {_NAME}",
        rf"\A(?>.*?(?:Data (?:too long|truncated)|Out of range|Incorrect \w+ value)).* for column {_NAME} at row",
        rf"(?:Column|Field) {_NAME} (?:cannot be null|doesn\\?'t have a default value)",
        rf"(?:CONSTRAINT|Check constraint) {_NAME} (?:FOREIGN KEY|failed|is violated)",
        # SQLite
        r"(?:UNIQUE|NOT NULL|CHECK) constraint failed: (\w[\w.,' <>=!]{0,130})",
        # Oracle
        r"ORA-\d{5}: (?:unique|check|integrity) constraint \(([\w.$#]{1,260}+)\)",
        r"""ORA-\d+: (?:cannot (?:insert NULL into|update)|value too large for column) \(?(?:"\w++"\.){2}"(\w++)""",
        # SQL Server
        rf"(?:Violation of|conflicted with the) [A-Z ]{{5,20}}+constraint {_NAME}",
        rf"(?:with unique index|the value NULL into column) {_NAME}",
        # MongoDB
        r"E11000 duplicate key error collection: \S{1,260}+ index: (\S{1,130})",
    )
]
# The date or number of a partition, which PostgreSQL includes in the names of its indexes: "orders_2027_01_pkey".
_PARTITION = re.compile(r"_(?:p\d++|[py]?\d{4,8}+(?:[_md]\d\d){0,2})(?:_\d\d){0,2}(?=_)")


def find_constraint(message: str) -> str:
    """Return the masked name of the constraint or column in the first line of an error message, or ""."""
    for rule in _RULES:
        if match := rule.search(message[:MAX_SEARCHED_LENGTH]):
            return mask_source(_PARTITION.sub("_*", match[1]))
    return ""
