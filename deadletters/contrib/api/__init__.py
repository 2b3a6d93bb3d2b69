"""The REST API, built on Django REST framework. It needs the `api` extra. See `docs/how-to/api.md`.

Start reading at `views` or `workers`:

- `views` and `pauses` have the endpoints for operators and their scripts, which authenticate with a user's token
  (`tokens`). `bodies` validates their requests, and `shapes` defines their responses.
- `workers` has the endpoints for the workers of other services, which authenticate with a source's token.
  `uploads` stores their records, and `throttle` limits their requests.
- `reporting` has the services behind the endpoints for a webhook connector's failures and for receipts.

`base`, `responses` and `idempotency` have the request handling that endpoints share, and `schema` builds the OpenAPI
schema.

Terms:

- An *operation* (`base.Operation`) is one HTTP method of one endpoint, with its permissions, input and response.
"""
