"""Errors that release 0.1.0 and the current rules group differently. `0.1.0-groups.sql` has their letters."""

RATE, POSTCODE, EDITED = "rate = RATES[currency]", 'postcode = order["postcode"]', "rate = RATES[currency.upper()]"
TIME_LIMIT = "TimeLimitExceeded: TimeLimitExceeded(30,)"
INSTALLED = "/usr/lib/python3.12/site-packages"


def format_error(function: str, line: str = RATE, *, error: str = "KeyError: 'x'", root: str = "/app") -> str:
    """Return the traceback of a Celery task that fails on a line."""
    return (
        "Traceback (most recent call last):\n"
        f'  File "{INSTALLED}/celery/app/trace.py", line 736, in __protected_call__\n'
        "    return self.run(*args, **kwargs)\n"
        f'  File "{root}/shipping/tasks.py", line 7, in {function}\n    {line}\n{error}'
    )


def format_aws_error(code: str) -> str:
    error = f"botocore.exceptions.ClientError: An error occurred ({code}) when calling the PutObject operation: No."
    return format_error("upload", "s3.put_object(**label)", error=error)


PURGED = {
    "purged": format_error("purged"),
    "purged_code": format_aws_error("SlowDown").replace("upload", "purged_code"),
    "purged_frameless": "the carrier has rejected parcel 17",
    "purged_installed": format_error("purged_installed", error="OverflowError: too heavy", root=INSTALLED),
}
