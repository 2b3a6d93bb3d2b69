"""Serve the workers of other services, which report failures and fetch recoveries over HTTP.

The views are in `deadletters/contrib/api/workers.py`, and the protocol is in `docs/reference/protocol.md`. Start with
`batches`, which stores uploads, and `claims`, which hands out recoveries. `services` and `tokens` manage sources and
their credentials. `admission`, `group_commit`, `pace`, `throttle` and `upload_pace` limit the load on the dashboard.

Terms:
    Source token: The secret with which the workers of a remote source authenticate.
    Upload: A request with one or more records.
"""
