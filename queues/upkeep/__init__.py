"""Periodic work: polling for due messages, expiring the IDs that detect duplicates, and statistics.

Start with `periodic`, which decides what is due.
"""
