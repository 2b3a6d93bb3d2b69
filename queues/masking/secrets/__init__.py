"""The rules by which `queues.masking.text` recognises a secret.

- `names` decides whether a field name, such as `api_key`, is *secret*, which means that the field holds a secret.
- `values` decides whether the value of such a field must be masked. For example, "expired" need not be.
- `text` finds secret names and their values in free text.
- `formats` finds secrets that have no name, such as card numbers and the passwords in URLs.

The rules run on untrusted input, so every regular expression must take linear time. Quantifiers are therefore
possessive (`++`, `*+`) or bounded. A value without its closing quote still matches, so that it is not scanned again.
"""
