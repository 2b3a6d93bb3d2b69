"""Views across letters, groups and runs: the overview, subjects, saved views and exports."""
