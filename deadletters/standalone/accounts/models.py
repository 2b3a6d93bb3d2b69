"""The state of sign-in that django-allauth does not keep."""

from django.conf import settings
from django.db import models


class FactorVersion(models.Model):
    """Counts the changes to a user's second factors, so that a change can sign out the user's other sessions.

    A session stores `number` at sign-in, and is valid only while that copy matches. A user without a row has the
    number 0.

    `user` has no foreign key constraint, so that users can be deleted. Deleting a user also deletes the user's
    authenticators. That counts as a change, so this row is written for the deleted user. A constraint would reject it.
    """

    user = models.OneToOneField(
        settings.AUTH_USER_MODEL, models.DO_NOTHING, primary_key=True, db_constraint=False, related_name="+"
    )
    number = models.PositiveIntegerField(default=0)

    class Meta:
        db_table = "account_factor_versions"
        default_permissions = ()
