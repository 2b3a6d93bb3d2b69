"""The dead letters in Django's admin: read by those who may see them, triaged through the same door as on the pages."""

from deadletters.admin import audit, groups, letters, policies, recovery

__all__ = ["audit", "groups", "letters", "policies", "recovery"]
