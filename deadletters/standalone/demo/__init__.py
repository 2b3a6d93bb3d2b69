"""The demo shop: a Django app that fails on purpose, so that the dashboard has something to show.

The app is installed when DEADLETTERS_DEMO is on, as in `make run`. Start with `orders`, which generates the orders.
`handlers` and `tasks` process them, and `history` fills a new database with a week of past failures.

Terms:

- An order's *scenario* is a key in its payload that names the failure to simulate, such as "declined". An order with
  the scenario "success" can still fail for other reasons, such as the time-based failures in `outages`.
"""
