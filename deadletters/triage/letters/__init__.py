"""List, search, annotate, edit, hold, give up and purge dead letters. Start with `actions`."""
