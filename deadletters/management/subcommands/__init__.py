"""The subcommands of `manage.py dead_letters`.

A subcommand module defines `register(subparsers)` and is listed in `SUBCOMMAND_MODULES` in
`commands/dead_letters.py`. Its handlers take a `Context`, call a service and return an exit code.
`base`, `options` and `wait` hold shared code.
"""
