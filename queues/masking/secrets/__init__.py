"""The rules by which `queues.masking.text` recognises a secret.

- `names` decides whether a field name, such as `api_key`, is *secret*, which means that the field holds a secret.
- `values` decides whether the value of such a field must be masked. For example, "expired" need not be.
- `text` finds secret names and their values in free text.
- `formats` finds secrets that have no name, such as card numbers and the passwords in URLs.

The rules run on untrusted input, so every regular expression must take linear time. Quantifiers are therefore
possessive (`++`, `*+`) or bounded. Closing quotes are optional in the patterns, because a failed match would make the
search read the same text again.
"""
