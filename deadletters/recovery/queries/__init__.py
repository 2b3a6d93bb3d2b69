"""Read-only queries for recovery runs."""
