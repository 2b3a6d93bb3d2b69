"""Erase a subject: its letters, and the copies of their contents. Start reading at `services`."""
