"""Run the code of an exported dead letter in this process. See `docs/how-to/testing.md`.

A replay reads only files, and never contacts a dashboard. `queues.testing.replaying` adds handlers and projections.
"""
