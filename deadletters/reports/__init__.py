"""Summaries of letters, groups, runs and sources, for the pages, the API and the command line.

Start with `overview`, which has the queries of the overview page. The modules are:

- The overview page: `overview`, `backlog` (its lists of groups) and `setup` (its checklist for a new installation).
- The Sources page: `sources`, `fleets` (each source's workers), `logged_errors` and `task_patterns`.
- Subjects: `affected` (the subjects of many letters) and `subject_detail` (the page of one subject).
- Searching and triage: `autocomplete`, `saved_views` and `common_attributes`.
- Monitoring: `health` (overdue periodic jobs), `progress` (runs and queues that are stuck) and `metrics` (Prometheus).
- Polling: `changes` tells a page whether it needs to be rendered again.
- JSON and CSV: `shapes` declares JSON objects. `exports` and `released` contain such declarations.

Terms:

- A *shape* (`shapes.Shape`) declares the fields of a JSON object, like a serializer.
- A *fleet* is all the workers of one source.
- An *activity* (`health.Activity`) is a category of periodic jobs that is shown to users, such as imports.
- A *caveat* is a sentence that tells the user why a result may be incomplete.
"""
