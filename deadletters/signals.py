"""The signals through which the optional apps in `deadletters.contrib` take part in the work of the core."""

from django.dispatch import Signal

collect_overview_context = Signal()
"""Asks for additions to a section of the overview. Receivers get `section` and `request`, and return a dictionary."""

collect_erasure_steps = Signal()
"""Asks for further steps of an erasure. Receivers get the erasure's `steps`, and return a list of `Step` objects."""

originals_erased = Signal()
"""Sent in an erasure's transaction, so that receivers can erase their copies of the data that it has deleted.

Receivers get `steps`, the `groups` whose sample letter was deleted, and the deleted `notes`.
"""

group_inherited = Signal()
"""Sent in the transaction in which the failure group `target` takes over letters from the group `previous`."""
