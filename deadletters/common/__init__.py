"""Code that the queues, the dashboard and the client have in common. It imports none of them, nor Django.

Start with `failures.failure`, which turns an exception into a `Failure` that can be stored. `stack_traces` parses
stored error texts. The other modules are small, independent helpers for text, JSON, task arguments and brokers.
"""
