"""The audit log: writing entries (`log`), reading them (`queries`) and displaying them (`descriptions`)."""
