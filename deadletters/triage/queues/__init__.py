"""What operators do with the live queues: queued messages, pauses, blocked streams, destinations and workers.

Start with `services`. The queues themselves are in the `queues` app.
"""
