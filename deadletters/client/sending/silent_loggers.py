"""Warn about disabled loggers, which keep the option `logged_errors` from working.

That option gives a letter to a task that logs an error. A logger that is disabled, or whose level is above ERROR,
creates no log records, so the client cannot notice the error.
"""

import logging
import sys

from celery import Celery

from deadletters.client.storage.capture import Capture

MAX_LISTED = 10


def describe_silent_loggers(app: Celery, capture: Capture) -> str:
    """Return a warning that names the loggers which discard errors, or "" if there are none.

    It looks at the tasks that the option `logged_errors` covers, and checks the loggers that are global variables in
    their modules.
    """
    modules = {
        task.__module__
        for name, task in list(app.tasks.items())
        if capture.options.get_logged_reason(name) and not (name.startswith("celery.") or capture.is_excluded(name))
    }
    values = (value for name in modules for value in list(getattr(sys.modules.get(name), "__dict__", {}).values()))
    # Avoid isinstance(), which would evaluate a lazy object.
    loggers = (value for value in values if issubclass(type(value), logging.Logger))
    names = sorted({logger.name for logger in loggers if not logger.isEnabledFor(logging.ERROR)})
    if not names:
        return ""
    return (
        f"The errors of these loggers get no letters, because they are not logged: {', '.join(names[:MAX_LISTED])}. "
        "Set disable_existing_loggers to False, and use a level of ERROR or lower."
    )
