"""Tracebacks of one task that fails on different lines."""

# Source lines on which the task can fail. `EDITED` is `RATE` after a code change.
RATE = "rate = RATES[currency]"
POSTCODE = 'postcode = order["postcode"]'
EDITED = "rate = RATES[currency.upper()]"
INSTALLED = "/usr/lib/python3.12/site-packages"


def format_error(function: str, line: str = RATE, *, error: str = "KeyError: 'x'", root: str = "/app") -> str:
    """Return the traceback of a Celery task whose `function` raises `error` on the source line `line`."""
    return (
        "Traceback (most recent call last):\n"
        f'  File "{INSTALLED}/celery/app/trace.py", line 736, in __protected_call__\n'
        "    return self.run(*args, **kwargs)\n"
        f'  File "{root}/shipping/tasks.py", line 7, in {function}\n    {line}\n{error}'
    )
