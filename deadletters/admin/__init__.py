"""Django admin integration. Triage fields and settings are editable and audited; everything else is read-only."""

from deadletters.admin import alerts, audit, groups, letters, policies, recovery

__all__ = ["alerts", "audit", "groups", "letters", "policies", "recovery"]
