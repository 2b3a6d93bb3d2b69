"""Read-only queries for recovery runs.

- `runs` lists runs and their items, and counts their outcomes. Start here.
- `preview`, `risks` and `notes` describe the letters of a run before an operator starts it.
- `build_retries` finds the letters to retry after a deploy.
- `letter_waits` explains why a single letter has not been recovered yet.
"""
