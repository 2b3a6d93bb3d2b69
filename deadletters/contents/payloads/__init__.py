"""Decode, mask, display and edit untrusted payloads. Start with `letters`."""
