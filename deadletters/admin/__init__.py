"""Django admin integration. Triage fields and settings are editable and audited; everything else is read-only."""

from deadletters.admin import audit, groups, letters, policies, recovery

__all__ = ["audit", "groups", "letters", "policies", "recovery"]
