"""Call the SQL functions of `queues.sql`, and read their results. Start with `messages`, then `claims`."""
