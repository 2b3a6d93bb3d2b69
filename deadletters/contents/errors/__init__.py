"""Parse error texts, to group letters by their error and to display them. Start with `fingerprints`.

Error texts are untrusted, so all parsing takes linear time. Nothing here uses the database.

Terms:

- Fingerprint: The hash of an error that selects its group.
- Pattern: An error message with placeholders for its variable data, such as "order <number> not found".
- `hide`: A function argument that removes the secrets of the letter's payload from a text.
"""
