"""The web server's entry point."""

import gc
import os
from importlib import import_module

from django.conf import settings
from django.core.wsgi import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "deadletters.standalone.settings")
application = get_wsgi_application()

# What the views import stays for good: to look through it for garbage would hold up a request for twice as long.
import_module(settings.ROOT_URLCONF)
gc.collect()
gc.freeze()
