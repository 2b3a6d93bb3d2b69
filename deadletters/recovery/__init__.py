"""Bulk and automatic recovery of dead letters.

A *run* recovers a fixed set of letters and records each outcome in an *item*. Runs are created through `services`,
by a user or by `scheduler`, `builds` or `missing_handlers`. `snapshot` selects the letters, and `dispatcher` sends
them according to the run's `plan`.
"""
