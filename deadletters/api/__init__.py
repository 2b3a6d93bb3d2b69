"""The REST API. It needs the `api` extra. See `docs/how-to/api.md`.

Start with `views`, which serves operators, or `workers`, which serves the client.
"""

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured

if not apps.is_installed("knox"):
    raise ImproperlyConfigured('The REST API needs the `api` extra, and "knox" in INSTALLED_APPS.')
