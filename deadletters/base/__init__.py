"""Building blocks that every feature uses, such as permissions, labels, exceptions and query timeouts.

Start with `permissions`. `filters/` parses the filters of lists, and `display/` has helpers for pages.

This package needs Django. `deadletters.common` does not, because it is also a part of the client that services install.
"""
