"""Failure groups: dead letters with the same fingerprint, their counts and their triage. Start with `services`."""
