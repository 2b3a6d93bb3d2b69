"""Make some of the seeded failure groups look as if operators had worked on them."""

from datetime import timedelta
from hashlib import sha256
from uuid import UUID

from django.db.models.functions import Now

from deadletters.models import FailureGroup, GroupFingerprint, GroupState, Note
from tests.support.seeding.loading import BUILDS

OPERATORS = ("olga", "tomasz", "mei", "Zoë", "amara")
TRIAGED_PERCENT = 45


def triage_groups(seed: int) -> int:
    """Give some unedited groups an owner, state, ticket, runbook and note. Return the number of groups changed.

    A hash of the seed and the group's fingerprint takes the place of a random number, so the result is reproducible.
    """
    changed = 0
    fingerprints = GroupFingerprint.objects.filter(group__row_version=1, group__owner=None).order_by("fingerprint")
    for group_id, fingerprint in fingerprints.values_list("group_id", "fingerprint"):
        digest = int(sha256(f"{seed}:{fingerprint}".encode()).hexdigest()[:12], 16)
        if digest % 100 < TRIAGED_PERCENT:
            FailureGroup.objects.filter(pk=group_id).update(**_build_triage_fields(digest), row_version=2)
            changed += 1
            if digest % 3 == 0:
                _add_note(group_id, digest)
    return changed


def _build_triage_fields(digest: int) -> dict[str, object]:
    """Return pseudo-random values for a group's triage fields, derived from the hash `digest`.

    A condition such as `digest % 11 == 0` sets a field for about one group in 11.
    """
    states = (GroupState.ONGOING, GroupState.ONGOING, GroupState.HELD, GroupState.FIXED, GroupState.RESOLVED,
              GroupState.REGRESSED)  # fmt: skip
    state = states[digest // 100 % len(states)]
    number = digest // 1_000 % 900
    return {
        "state": state,
        "state_at": Now() - timedelta(hours=number % 200),
        "owner": OPERATORS[digest // 7 % len(OPERATORS)] if digest % 5 else None,
        "ticket": f"SHOP-{100 + number}" if digest % 2 else None,
        "runbook": f"https://wiki.example/runbooks/{number}" if digest % 4 == 0 else None,
        "fixed_in_generation": BUILDS[-1] if state is GroupState.FIXED else None,
        "muted_until": Now() + timedelta(days=1 + number % 5) if digest % 11 == 0 else None,
    }


def _add_note(group_id: UUID, digest: int) -> None:
    texts = (
        "Reported to the bank.",
        "Recurs after each label printer update.",
        "Only guests, never customers?",
    )
    Note.objects.create(group_id=group_id, text=texts[digest % len(texts)], author=OPERATORS[digest % len(OPERATORS)])
