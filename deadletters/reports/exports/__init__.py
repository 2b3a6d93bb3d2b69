"""Export letters, the audit log and other records, with their secrets masked. Start with `letters`."""
