"""Decode, mask, display and edit untrusted payloads. Start with `letters`, which builds a letter's masked view.

Terms:

- Masked view: The contents of a letter with its secrets masked. Pages, the API and the search index use this view.
- Secrets: The masked values of one message. They must also be hidden wherever its errors quote them.
- Decoder: A function that converts a body that is not JSON, such as Protocol Buffers, into JSON for display.
- Worker view: The JSON form of a body, as reported by the worker that consumed it. It is used for formats that the
  dashboard cannot decode, such as pickle.
- Draft: A payload in the editor, with a numbered mask in place of each secret.
"""
