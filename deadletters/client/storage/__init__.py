"""Keep a worker's failures, running tasks and counts until the dashboard has them."""
