"""Serve every source's newest letters ahead of a backlog, so that a storm in one source does not delay the others."""

from typing import Any

from queues.db import fetch_all

NEWEST_PER_SOURCE = 100
MAX_SOURCES = 500

# Reads one index entry to find each source, and then its newest letters.
_NEWEST_SQL = """
WITH RECURSIVE sources(name) AS (
    SELECT min(source_table) FROM wh_dead_letters WHERE dead_lettered_at IS NOT NULL
    UNION ALL
    SELECT (SELECT min(source_table) FROM wh_dead_letters WHERE dead_lettered_at IS NOT NULL AND source_table > s.name)
      FROM sources s WHERE s.name IS NOT NULL
)
SELECT work.value
  FROM (SELECT name FROM sources LIMIT %(sources)s) s
 CROSS JOIN LATERAL (
       SELECT dead_letter_id, dead_lettered_at, error_fingerprint, error_fingerprint_version FROM wh_dead_letters
        WHERE dead_lettered_at IS NOT NULL AND source_table >= s.name AND source_table <= s.name
        ORDER BY source_table, dead_lettered_at DESC LIMIT %(per_source)s) l
 CROSS JOIN LATERAL ({query} LIMIT 1) work(value)
 ORDER BY row_number() OVER (PARTITION BY s.name ORDER BY l.dead_lettered_at DESC)
 LIMIT %(limit)s
"""


def find_newest_work(query: str, limit: int) -> list[Any]:
    """Return up to `limit` distinct values that a query finds for the newest letters. The sources take turns.

    Args:
        query: Trusted SQL that returns one value if the letter `l` needs work. It can read the letter's ID and
            fingerprint.
    """
    params = {"sources": MAX_SOURCES, "per_source": NEWEST_PER_SOURCE, "limit": limit}
    return list(dict.fromkeys(row.value for row in fetch_all(_NEWEST_SQL.format(query=query), params)))
