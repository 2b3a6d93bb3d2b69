"""Decode, display and edit untrusted payloads. Nothing here uses the database."""
