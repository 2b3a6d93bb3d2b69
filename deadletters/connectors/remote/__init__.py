"""Serve the workers of other services, which report failures and fetch recoveries over HTTP.

The optional app `deadletters.contrib.api` receives the requests, and the protocol is in `docs/reference/protocol.md`.
Start with `claims`, which hands out recoveries. `services` and `tokens` manage sources and their credentials, and
`pace` decides how often each worker claims.

Terms:
    Source token: The secret with which the workers of a remote source authenticate.
    Upload: A request with one or more records.
"""
