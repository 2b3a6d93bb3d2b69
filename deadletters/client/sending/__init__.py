"""Send records and heartbeats to the dashboard, and recovered tasks to the broker.

Start with `reporter`, the thread that decides when to send what. `dashboard` defines the interface that it talks to.
`remote` implements that over HTTP, with `api` for single requests and `uploads` for batches. `recoveries` publishes
recovered tasks. `parking` keeps failures in the broker during an outage, and `queue_probe` measures its queues.
`docs/reference/protocol.md` describes the requests.

Terms:
    Heartbeat: A periodic request with the worker's status. A worker counts as live while its heartbeats arrive.
    Claim: A request in which a worker fetches the recoveries that it should publish to its broker.
    Acknowledgement: The record that tells the dashboard whether a claimed recovery was published.
    Running record: A copy of a long-running task, which becomes a letter if the worker is lost. An "ended" record
        cancels it.
    Lost task: A task that was running when its worker crashed, and that another worker has found in the journal.
    Refused record: A record that the dashboard did not accept. It stays in the spool, but does not count as waiting
        until it is offered again.
"""
