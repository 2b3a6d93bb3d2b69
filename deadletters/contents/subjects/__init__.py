"""A subject is what a letter is about, such as an order or a customer. Start with `rules`, which finds subjects.

Legal holds and the list of erased subjects are here too.
"""
