"""Code that the queues, the dashboard and the client have in common. It imports none of them, nor Django.

Start with `failures.failure`, which turns an exception into a `Failure` that can be stored. `stack_traces` parses
stored error texts. The other modules are small, independent helpers for text, JSON, task arguments and brokers.

Terms:
- Masking: Replacing secrets with bullets before a value is shown (`queues.masking`). It mostly recognises a secret by
  its name, such as "password", so the code here takes care to keep each value together with its name.
- Fingerprint: The hash of an error that selects its group on the dashboard.
- Application frame: A stack frame in the user's own code, as opposed to a library.
"""
