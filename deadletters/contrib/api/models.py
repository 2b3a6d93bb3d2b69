"""The tables of the REST API: stored responses for idempotent requests, and the names of API tokens."""

from datetime import timedelta
from typing import Self

from django.db import models
from django.db.models.functions import Now

KEY_LIFETIME = timedelta(hours=24)


class IdempotencyKeyQuerySet(models.QuerySet["IdempotencyKey"]):
    def expired(self) -> Self:
        return self.filter(created_at__lt=Now() - KEY_LIFETIME)


class IdempotencyKey(models.Model):
    """The stored response to a successful API request that had an Idempotency-Key header.

    A client that repeats the request gets this response again. The cleanup task deletes the row after `KEY_LIFETIME`.

    Attributes:
        digest: The hash of the user's id and the header's value.
        request_digest: The hash of the request's method, path and body.
        status: The HTTP status code of the response.
        content: The response's masked JSON, which never includes a payload.
    """

    digest = models.CharField(max_length=64, primary_key=True)
    request_digest = models.CharField(max_length=64)
    status = models.SmallIntegerField(db_default=0)
    content = models.TextField(db_default="")
    created_at = models.DateTimeField(db_default=Now())

    objects = IdempotencyKeyQuerySet.as_manager()

    class Meta:
        db_table = "deadletters_idempotency_keys"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [models.Index(name="deadletters_idempotency_oldest", fields=["created_at"])]


class TokenName(models.Model):
    """The name of an API token. There is no foreign key, because a project can swap knox's token model."""

    token_id = models.TextField(primary_key=True)
    name = models.CharField(max_length=100)

    class Meta:
        db_table = "deadletters_token_names"
        required_db_vendor = "postgresql"
        default_permissions = ()
