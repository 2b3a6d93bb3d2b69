"""The stand-alone product: a complete Django project that runs the dashboard, and the `deadletters` command.

This package is not used when Deadletters is installed in a host project.

Start with `__main__`, which is the `deadletters` command. The other main modules are:

- Subcommands: `run` starts everything on one machine, and `commands` starts one process of a deployment.
  `prepare` has their set-up steps. `backups` and `with_services` implement the remaining subcommands.
- Configuration: `settings` builds the Django settings from `environment` and `config_file`.
- The web server: `server` starts Granian, which calls `asgi`. `gateway` and `fair_queue` divide the threads that run
  Django among the clients.
- Subpackages: `accounts` is sign-in, `embedded` runs PostgreSQL and Valkey, and `demo` is the demo shop.

Terms:

- The *launcher* is the process of `deadletters run`, which starts and supervises the other processes.
- An *embedded* server is a PostgreSQL or Valkey server that the `deadletters` command starts itself. An *external*
  server is named by `DATABASE_URL` or `CELERY_BROKER_URL`.
- The *data directory* (`DEADLETTERS_DATA_DIR`) holds the embedded servers' data, generated secrets and logs.
- The *gateway* is the layer between Granian and Django.
"""

from deadletters.standalone.celery import app as celery_app

__all__ = ["celery_app"]
