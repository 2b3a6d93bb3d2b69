"""Send records and heartbeats to the dashboard, and recovered tasks to the broker."""
