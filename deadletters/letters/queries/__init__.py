"""Read-only queries about dead letters. Start with `pages` for the list, and with `detail` for a letter's page."""
