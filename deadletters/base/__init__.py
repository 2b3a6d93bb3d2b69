"""What every feature uses: permissions, labels, exceptions and time limits, with `filters/` and `display/` for pages.

Unlike `common`, it needs Django and is not a part of the client. Start with `permissions`.
"""
