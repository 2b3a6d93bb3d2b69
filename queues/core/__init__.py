"""Value types and rules shared by the rest of `queues`. Nothing here accesses the database or the network.

Start with `messages` (the objects that senders and handlers use), then `registry` (the decorators), `outcomes` (the
meaning of a handler's exception) and `attempts` (whether to retry). `encoding` and `payloads` convert payloads to and
from JSON. `dead_letters` is the interface to the dashboard.

Terms, in addition to those in `queues/__init__.py`:

- A *delivery* is the processing of one claimed message by a drainer.
- The *delivery cycle* of a message starts at 1, and increases each time its dead letter is recovered.
- The *cause* says why a message was dead-lettered, such as exhausted attempts. The *reason* is the category of its
  error, such as a throttled request.
- A *suspect* is a message that may have crashed its process. See `attempts`.
- A *catch-up* queues earlier events for a perspective that is new, has a new event type or is being rebuilt.
"""
