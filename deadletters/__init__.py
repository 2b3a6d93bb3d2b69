"""The dashboard for dead letters, and the client with which other services report their failures to the dashboard.

`docs/architecture.md` describes the subpackages and the order in which to read them. The modules in this directory
connect the app to Django, Celery and the `queues` app:

- `apps`, `conf`, `checks` and `urls` are the app config, the `DEADLETTERS` setting, the system checks and the URLconf.
- `bootstrap` creates default rows during `migrate`, and `fixtures` makes `loaddata` safe.
- `tasks` has the Celery tasks, and `periodic_work` lists the periodic jobs.
- `store` is the interface through which `queues` creates and updates dead letters.
- `admin_mixins` and `shortcuts` link the pages of a host project to the dashboard.

Terms (`docs/reference/glossary.md` has more):

- A *letter* is a dead letter: a message or task that is no longer retried, stored with its payload and error.
- A *subject* is an order, customer or other entity that a letter affects. It has a type and an ID.
- A *run* is the recovery of a set of letters.
- A *connector* imports letters from another system, such as Kafka, and sends their recoveries back to that system.
- A *host project* is a Django project that has installed this app.
"""
