"""Read-only queries for the queue pages."""
