"""The logic behind the pages on which operators examine failures and decide what to do about them.

- `letters/` is about individual dead letters.
- `groups/` is about failure groups, which collect the letters that have the same error.
- `queues/` is about messages that are still in the built-in queues.

Each package has `queries`, which read, and `services`, which make changes. Start with `letters.actions`.
"""
