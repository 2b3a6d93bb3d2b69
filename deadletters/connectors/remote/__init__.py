"""The dashboard's side of the HTTP protocol for workers. See `docs/reference/protocol.md`."""
