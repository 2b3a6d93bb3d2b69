"""The rules of a letter's life: its statuses, warnings and holds, and when a policy recovers it.

Start with `rules`. `sql/` enforces the rules in the database, and `policies/` applies and explains recovery policies.
"""
