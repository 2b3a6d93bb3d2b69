"""Convert an exception to a `Failure` that can be stored. The dashboard groups failures in `contents.errors`.

Start with `failure`. It uses `tracebacks` for the text, `json_safe` for the detail and `chain` to follow causes.
`reasons` and `warnings` define the values that classify a letter.

Terms:
- Chain: An exception with its causes, its contexts and the members of any exception group.
- Detail: Diagnostic values that the application has attached to an exception.
- Retry wrapper: An exception that only says that a retry was requested or that retries have ended, such as
  `RetryError`. The real error is its cause.
"""
