"""Read-only queries for the group pages. Their cost does not depend on the number of letters."""
