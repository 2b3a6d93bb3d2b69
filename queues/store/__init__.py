"""Database access for the queues: thin wrappers around SQL statements and the functions in `queues/sql/`.

Start with `messages`, which inserts messages, and then read `claims`, which leases them to drainers.

Terms (`docs/sql.md` has more):

- A *source* is the name of a message table: `wh_inbox`, `wh_outbox` or `wh_perspective_events`. Most SQL functions
  exist once per source, and end in its name.
- A *lane* is the messages of one type (inbox), one destination (outbox) or one perspective.
- A *stream* is a sequence of messages that must run in order. Messages without a stream are *unordered*.
- A *position* is a number that identifies a row in its table, and gives its place in the order.
"""
