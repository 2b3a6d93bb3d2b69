"""The WSGI application."""

import gc
import os
from importlib import import_module

from django.conf import settings
from django.core.wsgi import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "deadletters.standalone.settings")
application = get_wsgi_application()

# Import all views now, and then exclude the existing objects from garbage collection. Modules are never freed anyway,
# and skipping them shortens the collector's pauses during requests.
import_module(settings.ROOT_URLCONF)
gc.collect()
gc.freeze()
