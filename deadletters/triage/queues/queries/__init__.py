"""Read-only queries for the queue pages.

Start with `messages`, which lists queued messages and determines their states. The parent package defines the terms,
such as *source*, *lane* and *position*.
"""
