"""How worker processes coordinate: wake-ups, heartbeats, beat's entries, shutdown, circuits and renamed types.

Start with `wakeups`.
"""
