"""Stalls: the types, destinations and perspectives that have had failing or overdue work, and no success, for a while.

A message retries for a quarter of an hour before it has a letter, so rules about incidents also watch the queues.
`lanes` reads the queues, `announcements` decides what is news, and `texts` words it.
"""
