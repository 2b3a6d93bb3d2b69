"""The pages of the built-in queues (inbox, outbox and perspectives), and of the messages that are still in them.

Start with `views`, which covers the queues as a whole. `messages` lists and changes single messages, and `bulk` changes
many at once. `subscriptions` retires a subscription that the code no longer has. The services and queries behind these
pages are in `deadletters.triage.queues`.

Terms:

- A *source* is one of the three queues. URLs use its short name, such as "inbox", and services use its table name.
- A *lane* is the part of a queue that has one message type, destination or perspective.
- A *stopped* message stays in its queue, but is not run until an operator chooses Run now.
- A *blocked* stream is one whose messages wait, because an earlier message of the stream has become a dead letter.
"""
