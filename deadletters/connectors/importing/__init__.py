"""The import pipeline, which turns the messages of every connector into dead letters.

Start with `importer`, which fetches batches and stores each in a transaction. For each failure, `matching` finds the
letter that it belongs to, `rows` builds the values to store, and `storage` writes them. `evidence` then corrects the
letter's warnings and status. Nothing here is specific to one broker: each connector has a package of its own.

Terms:

- Crash: a delivery whose worker died, or seemed to. See `crashes`.
- Ending: a worker's report that a delivery which it had reported as running has ended, and in which Celery state.
- Side: who saw a Celery task fail, either the worker or the broker (in its dead-letter queue).
- Sighting: one side's report of a failure. The two sightings of one failure are *paired*, so that it counts once.
- Likeness: a hash of a message's contents, which finds its letter if the consumer has dropped the recovery token.
- Evidence: the stored facts about a letter's deliveries, such as crashes, endings and successes. To *settle* a letter
  is to update its warnings and status from those facts.
- Digest: a hash of a call, which tells two calls with the same task ID apart.
"""
