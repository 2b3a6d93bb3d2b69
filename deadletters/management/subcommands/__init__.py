"""The subcommands of `manage.py dead_letters`.

A subcommand module defines `register(subparsers)` and is listed in `SUBCOMMAND_MODULES` in `commands/dead_letters.py`.
Its handlers take a `base.Context`, call a service and return an exit code. Results go to stdout, as text or as JSON,
and all other messages go to stderr.

An optional app has its subcommands in its own module `subcommands`. `base`, `options` and `wait` contain shared code
and no subcommands.
"""
