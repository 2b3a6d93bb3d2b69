"""Mask the subjects whose ID is masked in their letter's payload, such as `Subject("person", payload["ssn"])`.

Neither the type nor the format of such an ID says that it is secret, and lists of subjects cannot read payloads. So the
row in `deadletters_subjects` gets a stand-in as its `id` and key, which pages show as a mask and no search matches. The
real ID moves to `secret_id`, which only hooks, legal holds and erasures read.
"""

from collections import defaultdict
from collections.abc import Collection
from uuid import UUID

from django.db import transaction
from django.utils.crypto import salted_hmac

from deadletters.contents.payloads.secrets import load_letter_secrets
from deadletters.models import DeadLetter, DeadLetterSubject, Note
from deadletters.models.subjects import RULE_POSITION
from deadletters.subjects.queries import get_subject_key
from queues.masking.quoted import UNKNOWN_SECRETS
from queues.masking.text import MASK, mask_subject


def update_secret_ids(letter_ids: Collection[UUID]) -> set[UUID]:
    """Mask or unmask the subjects that the letters' failures have named, as the current masking rules require.

    Returns:
        The letters that still need a change, because another transaction has locked them.
    """
    # A subject rule reads only the masked payload, so its subjects are never secret.
    named = DeadLetterSubject.objects.filter(dead_letter__in=letter_ids, position__lt=RULE_POSITION)
    links = list(named.order_by("position"))
    secrets = load_letter_secrets({link.dead_letter_id for link in links})
    changed: defaultdict[UUID, list[DeadLetterSubject]] = defaultdict(list)
    for link in links:
        letter_secrets = secrets[link.dead_letter_id]
        if letter_secrets is UNKNOWN_SECRETS or letter_secrets.has_decoder_error:
            continue
        is_shown = mask_subject(link.type, link.real_id) == link.real_id
        if (is_shown and letter_secrets.are_in(link.real_id)) != bool(link.secret_id):
            changed[link.dead_letter_id].append(link)
    if not changed:
        return set()
    with transaction.atomic():
        letters = DeadLetter.objects.filter(pk__in=changed).order_by("pk")
        locked_ids = set(letters.select_for_update(no_key=True, skip_locked=True).values_list("pk", flat=True))
        for letter_id in locked_ids:
            for link in changed[letter_id]:
                _toggle(link)
    return changed.keys() - locked_ids


def _toggle(link: DeadLetterSubject) -> None:
    """Replace a subject with its stand-in, or the reverse. The triggers that count subjects do not expect an UPDATE."""
    siblings = DeadLetterSubject.objects.filter(dead_letter=link.dead_letter_id)
    deleted_count, _by_model = siblings.filter(position=link.position, subject_key=link.subject_key).delete()
    if link.secret_id:
        link.id, link.secret_id = link.secret_id, None
    else:
        # The hash keeps different subjects apart in counts. Without the key, it cannot confirm a guess.
        digest = salted_hmac("deadletters.secret_id", link.id, algorithm="sha256").hexdigest()
        link.id, link.secret_id = MASK + digest[:32], link.id
    old_key, link.subject_key = link.subject_key, get_subject_key(link.type, link.id)
    if not DeadLetterSubject.objects.filter(subject_key=old_key).exists():  # No letter would show the notes any more.
        Note.objects.filter(subject_key=old_key).update(subject_key=link.subject_key)
    # A letter that fails again names the same subject again.
    if deleted_count and not siblings.filter(subject_key=link.subject_key).exists():
        link.save(force_insert=True)
