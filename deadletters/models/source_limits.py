"""Restrict a Django auth group's permissions to some sources. See `deadletters.base.source_permissions`."""

from django.contrib.postgres.fields import ArrayField
from django.db import models

from queues.models.names import NamedRow


class SourceLimit(NamedRow):
    """Limits the permissions of a Django auth group to the letters of the listed sources.

    `auth_group_id` is not a foreign key, because a database router may keep the auth groups in another database.

    Attributes:
        sources: Values of `DeadLetter.source_table`. If the list is empty, the permissions apply to no source.
            It may name sources that have since been removed.
    """

    id = models.BigAutoField(primary_key=True)
    auth_group_id = models.BigIntegerField("auth group", unique=True)
    sources = ArrayField(models.TextField(), blank=True, default=list)

    class Meta:
        db_table = "deadletters_source_limits"
        required_db_vendor = "postgresql"
        default_permissions = ()  # Editing a limit needs the permission to change auth groups.

    def natural_key(self) -> tuple[int]:
        """Make `dumpdata --natural-primary` leave out the primary key, by which `loaddata` recognises such a dump."""
        return (self.auth_group_id,)
