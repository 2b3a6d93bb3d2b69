"""Database access for the queues: thin wrappers around SQL statements and the functions in `queues/sql/`.

Start with `messages`, which inserts messages, and then read `claims`, which leases them to drainers.
"""
