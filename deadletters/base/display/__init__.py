"""Helpers for pages and the queries behind them. The modules can be read in any order.

- `charts` lays out bar charts.
- `dates` formats a local time together with UTC.
- `links` builds URLs of external tools, such as a repository or a log viewer.
- `sections` loads the optional parts of a page, so that a slow query does not fail the whole page.
- `visits` remembers a user's previous visit, to mark groups as new.
"""
