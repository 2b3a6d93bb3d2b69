"""The life of a letter: its creation, its statuses, warnings and holds, and when a policy recovers it.

Start with `creation`, which turns a failed message into a letter, and `rules`, which lists the letter's later changes
of status. `sql/` enforces the rules in the database, and `policies/` applies and explains recovery policies.
"""
