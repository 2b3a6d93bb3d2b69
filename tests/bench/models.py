from django.db import models


class Effect(models.Model):
    """A row that a handler writes. The primary key gives the order of the writes."""

    number = models.IntegerField()
    stream = models.TextField(null=True)


class OrderTotal(models.Model):
    """The read model of the perspective benchmarks."""

    stream_id = models.UUIDField(primary_key=True)
    cents = models.BigIntegerField(default=0)
