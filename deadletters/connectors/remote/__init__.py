"""Serve the workers of other services, which report failures and fetch recoveries over HTTP.

The views are in `deadletters/contrib/api/workers.py`, and the protocol is in `docs/reference/protocol.md`. Start with
`batches`, which stores uploads, and `claims`, which hands out recoveries. `services` and `tokens` manage sources and
their credentials. `admission`, `group_commit`, `pace`, `throttle` and `upload_pace` limit the load on the dashboard.

Terms:
    Remote source: A service that was added on the Sources page. Its workers authenticate with a *source token*.
    Record: One item that a worker reports, such as a failure, a receipt or a running task.
    Upload: A request with one or more records.
    Heartbeat: A periodic request with which a worker shows that it is running.
    Claim: A request with which a worker leases recoveries, to publish them to its own broker.
    Acknowledgement: A record that says whether the worker has published a claimed recovery.
    Recovery token: The random value ("dlr_...") that links a recovered task to its letter.
    Overtaken recovery: A recovery whose task has reported its result before the worker's acknowledgement has arrived.
    Poller: One of the few workers that claim every few seconds. The others wait until they are asked to claim.
"""
