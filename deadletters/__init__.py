"""The dashboard for dead letters, and the client that reports to it. `docs/architecture.md` maps the packages."""
