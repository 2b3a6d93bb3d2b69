"""The life of a letter: its creation, its statuses, warnings and holds, and when a policy recovers it.

Start with `creation`, which turns a failed message into a letter, and `rules`, which lists the letter's later changes
of status. `sql/` enforces the rules in the database, and `transitions` calls that SQL from Python. `policies/` applies
and explains recovery policies. `schedule` and `pauses` say whether recovery is switched on.

Terms:

- To *send* a letter is to start a recovery, by putting its message in a queue again.
- The *outcome* of a recovery is its result, such as a success or another failure.
- Cancelling a recovery has two steps. The event `cancel` marks the letter, and the event `withdraw` removes its message
  from the queue. A cancellation is *too late* if the message can no longer be withdrawn.
- A *refusal* means that a recovery could not be sent, or that its consumer discarded it without running it.
"""
