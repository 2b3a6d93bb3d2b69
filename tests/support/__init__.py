"""Helpers that the tests and benchmarks share. The fixtures that use them are in the `conftest.py` files.

Start with `factories`, which creates users, dead letters and recovery runs, and `html`, which reads responses.
`unrelated` explains `own()`, which many tests use to query a model.

Terms:

- A *source* is where a letter comes from. In the helpers for the built-in queues, it is a table name: "wh_inbox",
  "wh_outbox" or "wh_perspective_events".
- A *remote source* is a service whose workers report their failures to the dashboard over HTTP.
- To *drain* a queue is to run the handlers of its due messages.
- A *projection* is the function that applies events to a perspective (a read model).
- A *run* recovers a set of letters. An *item* is one letter in a run.
- *Unrelated rows* are rows that a fixture inserts to check that a test changes only its own rows.
"""
