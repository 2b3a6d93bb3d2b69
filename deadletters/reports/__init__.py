"""Summaries of letters, groups and runs: the overview, health, metrics and `exports/`. Start with `overview`."""
