"""Building blocks that every feature uses, such as permissions, labels, exceptions and query timeouts.

Start with `permissions`. `filters/` parses the filters of lists, and `display/` has helpers for pages.

This package needs Django. Helpers that the client also uses are in `deadletters.common`, which works without Django.
"""
