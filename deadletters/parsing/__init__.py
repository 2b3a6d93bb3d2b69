"""Parsers for untrusted error texts and JSON. None of them uses the database, and all run in linear time."""
