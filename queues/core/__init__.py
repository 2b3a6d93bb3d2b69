"""Value types and rules shared by the rest of `queues`. Nothing here accesses the database or the network.

Start with `new_messages` (sent), `messages` (received) and `decorators` (which register handlers), then `outcomes` (the
meaning of a handler's exception) and `attempts` (whether to retry). `encoding` and `payloads` convert payloads to and
from JSON. `dead_letters` is the interface to the dashboard.

Terms:

- The *cause* says why a message was dead-lettered, such as exhausted attempts. The *reason* is the category of its
  error, such as a throttled request.
"""
