"""The stand-alone Django project: settings, URLs, Celery app and launcher. Host projects do not use it.

Start with `__main__`, which is the `deadletters` command.
"""

from deadletters.standalone.celery import app as celery_app

__all__ = ["celery_app"]
