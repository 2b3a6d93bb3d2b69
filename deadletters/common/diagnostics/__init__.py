"""Record what the application's code saw during a failed attempt: its log and, optionally, its variables.

Start with `stored`, which defines `Diagnostics`. `attempt_log` collects the log records, `variables` reads the frames,
and `values` decides which values are safe to keep.

This code runs in the client, which cannot mask. So it never cuts a value, because masking might not recognise the first
half of a secret. A value that is too long is left out whole.
"""
