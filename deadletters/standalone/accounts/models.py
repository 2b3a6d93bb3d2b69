"""The state of sign-in that django-allauth does not keep."""

from django.conf import settings
from django.db import models


class FactorVersion(models.Model):
    """Counts the changes to a user's second factors. A session is valid only for the number with which it began.

    A user without a row has the number 0. There is no constraint, because deleting a user also changes the factors.
    """

    user = models.OneToOneField(
        settings.AUTH_USER_MODEL, models.DO_NOTHING, primary_key=True, db_constraint=False, related_name="+"
    )
    number = models.PositiveIntegerField(default=0)

    class Meta:
        db_table = "account_factor_versions"
        default_permissions = ()
