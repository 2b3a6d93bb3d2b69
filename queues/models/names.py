"""Let the admin name a row, which Django does only through `str()`."""

from django.db import models


class NamedRow(models.Model):
    """A model whose `str()` is the name that an admin page has given the instance, or else its kind and primary key.

    Such a name can contain personal data, such as a customer's ID. So it exists only in memory while a page is shown,
    and other code that logs or stores `str(row)` never sees it.
    """

    shown_name = ""

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return self.shown_name or f"{self._meta.verbose_name} {self.pk}"
