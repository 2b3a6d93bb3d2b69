"""The rules by which `queues.masking.text` recognises a secret.

They run on untrusted input, so every pattern must take linear time: quantifiers are possessive or bounded, and an
unterminated value is consumed instead of rescanned.
"""
