"""Erase a subject, such as a customer who has asked for their data to be deleted.

An erasure deletes the subject's letters, removes the subject's ID from other tables, and reports the data that it had
to keep. Start reading at `services`, which runs the `steps` in batches and returns one of the `reports`.

Terms:

- Mention: An occurrence of the subject's ID in a text. See `mentions`.
- Bare ID: A short ID without the subject's type, such as the 42 in "42 phoned". It may mean something else.
- Copy: Data about the subject that is stored outside its letters, such as a note that mentions the ID. See `copies`.
- Link: A `DeadLetterSubject` row, which records that a letter has a subject.
- Shared letter: An unresolved letter that also has another subject of the same type. It is held instead of deleted.
- Reveal: The permission to see masked values.
"""
