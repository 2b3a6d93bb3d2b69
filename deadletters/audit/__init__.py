"""The audit log, which records who did what.

Start with `log`, which checks permissions and writes entries. `queries` reads entries. `descriptions` summarizes an
entry with the `action_texts`, and `changes` lists its values.

Terms:

- An *entry* (`OperatorAction`) records one action. Its `action` column is a code such as "recover".
- The *actor* is the user who acted.
- The *targets* are the letter, group, recovery run or queued message that the action affected.
- `before` and `after` are JSON objects with the old and new values. `reason` is the user's comment.
"""
