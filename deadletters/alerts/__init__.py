"""Alert rules, and the notifications that they send through the outbox and Apprise. Start with `conditions`."""
