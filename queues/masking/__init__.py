"""Replace the secrets in payloads, headers and errors with a mask ("••••••") before they are shown.

Start reading at `text`, which masks a string. `documents` masks a JSON document, and `secrets` has the rules that both
modules apply. `quoted` and `quoted_spans` handle errors that repeat a secret from their message's payload, with the
help of `unexamined` if that payload is too large to mask.

Terms:

- The *rules* recognise a secret by the name of its field, by its format or by the syntax around it.
- A *span* is the (start, end) offsets of a secret in a text.
- A *budget* limits the work that the rules may do on untrusted input. See `text.Budget`.
"""
