"""Run PostgreSQL and Valkey as child processes, with all state in one data directory.

Importing this package starts nothing. `paths` and `urls` work whether or not the servers are running.
"""
