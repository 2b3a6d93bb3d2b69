"""Delete old rows of `SeenMessage`, the message IDs that the inbox stores to detect duplicates."""

from datetime import timedelta

from django.db.models import Exists, OuterRef
from django.db.models.functions import Now

from queues.conf import conf, dead_letter_store
from queues.core.sources import BROKER, INBOX
from queues.models import InboxMessage, SeenMessage

PAGE_SIZE = 1_000
MAX_PAGES = 1_000


def delete_expired() -> int:
    """Delete the IDs that are older than DEDUPLICATION_DAYS, and return how many were deleted.

    An ID is kept while its message is still queued, or is an unrecovered dead letter. Each page of IDs is committed
    separately.
    """
    days = conf().deduplication_days
    if days is None:
        return 0
    store = dead_letter_store()
    is_queued = Exists(InboxMessage.objects.filter(pk=OuterRef("pk")))
    expired = SeenMessage.objects.filter(first_seen_at__lt=Now() - timedelta(days=days)).order_by("first_seen_at", "pk")
    remaining = expired
    deleted = 0
    for _ in range(MAX_PAGES):
        page = list(remaining.values_list("first_seen_at", "pk")[:PAGE_SIZE])
        if not page:
            break
        ids = [message_id for _, message_id in page]
        deletable_ids = set(ids)
        if store:
            # BROKER is the source of messages that became dead letters on receipt, before they reached the inbox.
            deletable_ids -= {*store.find_unrecovered(INBOX, ids), *store.find_unrecovered(BROKER, ids)}
        count, _by_model = SeenMessage.objects.filter(~is_queued, pk__in=deletable_ids).delete()
        deleted += count
        # Keyset pagination: continue after this page, so that the IDs which were kept are not read again.
        seen_at, last_id = page[-1]
        remaining = expired.filter(first_seen_at__gte=seen_at).exclude(first_seen_at=seen_at, pk__lte=last_id)
    return deleted
