"""Value types and rules shared by the rest of `queues`. Nothing here accesses the database or the network.

Start with `messages`, then `registry` and `outcomes`.
"""
