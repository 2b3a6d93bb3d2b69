"""The limits of auth groups. See `deadletters.base.source_permissions`."""

from django.contrib.auth.models import Group
from django.contrib.postgres.fields import ArrayField
from django.db import models


class SourceLimit(models.Model):
    """Limits the permissions of an auth group to some sources. With no sources, they apply to none.

    Neither column is a foreign key: a router may keep the groups in another database, and a source can be removed.

    Attributes:
        sources: Values of `DeadLetter.source_table`.
    """

    id = models.BigAutoField(primary_key=True)
    auth_group_id = models.BigIntegerField("auth group", unique=True)
    sources = ArrayField(models.TextField(), blank=True, default=list)

    class Meta:
        db_table = "deadletters_source_limits"
        required_db_vendor = "postgresql"
        default_permissions = ()  # The permission to change auth groups applies.

    def __str__(self) -> str:
        group = Group.objects.filter(pk=self.auth_group_id).first()
        return group.name if group else f"deleted group {self.auth_group_id}"
