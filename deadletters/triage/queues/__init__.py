"""Inspect and control the queues: queued messages, pauses, blocked streams, destinations and workers."""
