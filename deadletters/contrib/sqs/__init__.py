"""Import failed messages from Amazon SQS dead-letter queues, and send them again. See `docs/how-to/sqs.md`.

Start with `connector`. It uses `envelopes` to unwrap the messages that some frameworks wrap for SQS.

Terms:
    Redrive policy: The setting with which SQS moves a message to a dead-letter queue after too many receives.
    Source queue: A queue whose failed messages go to a given dead-letter queue.
    Message attributes: SQS's equivalent of headers. *System attributes* are the metadata that SQS itself keeps.
    Parked message: A message that may have been put in a dead-letter queue by hand or by custom code, rather than by a
        redrive policy or a known framework.
"""

from deadletters.contrib.sqs.connector import SQSConnector

__all__ = ["SQSConnector"]
