"""Report whether the installation and its sources are working.

Start with `health`, which finds overdue periodic jobs. `stalls` finds runs and queues that are stuck, and `metrics`
serves Prometheus. `schedules` watches the project's beat entries. `sources`, `fleets`, `logged_errors` and
`task_patterns` provide the data for the Sources page.

Terms:

- A *fleet* is all the workers of one source.
- An *activity* (`health.Activity`) is a category of periodic jobs that is shown to users, such as imports.
"""
