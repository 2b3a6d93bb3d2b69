"""Template tags and filters. Start with `deadletters`, which every page loads.

Each of the other libraries covers one subject. Two terms recur:

- *Masked* text has had its secrets, such as passwords and tokens, replaced. See `queues.masking`.
- A *chip* is a small label, such as the one that shows a letter's status or one term of a filter.
"""
