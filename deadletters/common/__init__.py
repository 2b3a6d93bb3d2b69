"""Code that the queues, the dashboard and the client have in common. It imports none of them, nor Django."""
