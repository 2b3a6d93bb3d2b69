"""Read-only pages in the Django admin for the queued messages, the event store and the delivery log.

Start reading at `base.ReadOnlyAdmin`, which keeps queries fast on large tables and masks secrets. `messages` and
`records` register the models, `changelist` limits counting and sorting, `columns` and `filters` serve the lists,
`texts` has the labels and help texts, and `upgrade_guard` closes the pages during an upgrade.
"""

from queues.admin import messages, records

__all__ = ["messages", "records"]
