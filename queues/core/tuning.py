"""The sizes and times of batches."""

CLAIM_BATCH = 500
"""The maximum number of messages per claim."""
CLAIM_PER_STREAM = 50
"""The maximum number of messages of one stream per claim."""
CLAIM_BYTES = 16 * 1024 * 1024
"""The maximum size of the bodies that are loaded with a claim. Large bodies are loaded one at a time."""
RELEASE_UNSTARTED_SECONDS = 1
"""Claimed messages that have not started within this time are released to other drainers."""
COMMIT_BATCH_MS = 50
"""With `batch_commit`, no further message joins a transaction after this time."""
WAKEUP_DEBOUNCE_MS = 100
"""A process sends at most one wake-up per source in this time."""
RECEIVE_BATCH = 100
"""Broker messages that `queues receive` stores and acknowledges at a time."""
