"""What every feature uses: permissions, labels, exceptions and time limits, with `filters/` and `display/` for pages.

Start with `permissions`.
"""
