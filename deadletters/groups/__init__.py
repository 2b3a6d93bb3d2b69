"""Failure groups: the dead letters that failed with the same error, with their counts and their triage.

Start with `services`, which changes a group's triage. The other modules are:

- `rollup` keeps the counts up to date and creates new groups. `recount` repairs the counts.
- `merging` merges groups at a user's request, and undoes a merge. `snapshots` records what a merge has changed.
- `refingerprint` moves letters to their current fingerprints, and `inheritance` chooses their new groups.
- `regrouping` has the locks and the steps that merging and refingerprinting have in common.
- `shared_holds` keeps an error held when its failing line is edited.
- `links` and `queries/` provide the data for the group pages.

Terms:

- A fingerprint's *version* identifies its algorithm (see `contents.errors.fingerprints`). A group has several
  fingerprints after a merge, or after the algorithm has changed.
- When letters get a new fingerprint, the old fingerprint is its *predecessor*, and the new one is a *successor*.
- A fingerprint's *site* is a second hash, which leaves out the failing line. Fingerprints with the same site stand for
  the same error in the same function, and their groups are *siblings*.
- A group's *triage* is its state, owner, ticket, runbook, hold and mute. A hold or mute *covers* a list of sources, or
  every source if the list is None. A group is *closed* if it is resolved or marked as fixed.
- A group's hold applies to its letters until an operator *releases* the group. A held group has a `held_at` time, and
  its `operator_disposition` is `HOLD_INDEFINITELY`.
- A group's *sample* is the letter from which its title and description are derived.
- An *alias* (`GroupAlias`) points from the ID of a group that no longer exists to the group that replaced it.
- A *delta* is a pending change to a count, which a trigger inserts when letters change. The *roll-up* is the periodic
  job that adds the deltas to the stored counts.
- A *share* (`queries.unfinished.Share`) is the part of a group's unfinished letters that has one `DecisionKind`. A
  group has up to three shares: the letters that need attention, those that are being recovered, and those that are
  suspended (held, muted or paused).
"""
