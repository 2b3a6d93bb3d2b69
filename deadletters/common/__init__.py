"""Code that the queues, the dashboard and the client have in common. It imports none of them, nor Django.

Start with `failures.failure`, which describes an exception.
"""
