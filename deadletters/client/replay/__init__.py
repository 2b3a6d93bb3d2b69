"""Run the code of an exported dead letter in this process, to reproduce its failure. See `docs/how-to/testing.md`.

A replay reads only files, and never contacts a dashboard. `exports` reads the letter, `tasks` prepares the call of its
Celery task as a `base.Replay`, and `command` runs that call. `queues.testing.replaying` prepares the calls of handlers
and projections.

Terms:
    Export: A JSON file with one or more letters, downloaded from the dashboard. Its secrets are masked.
    Verdict: The result of a replay: it succeeded, failed in the same way, failed differently, or is inconclusive.
"""
