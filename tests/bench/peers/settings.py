"""A minimal Django project on the benchmark's database, with persistent connections."""

import environ

DATABASES = {"default": {**environ.Env().db(), "CONN_MAX_AGE": None}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["tests.bench"]
SECRET_KEY = "bench"
