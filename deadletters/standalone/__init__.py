"""The stand-alone Django project: settings, URLs, Celery app and launcher. Host projects do not use it."""

from deadletters.standalone.celery import app as celery_app

__all__ = ["celery_app"]
