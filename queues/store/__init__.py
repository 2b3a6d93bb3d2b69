"""Call the functions in `queues/sql/`, and read their results. Start with `messages`, then `claims`."""
