"""The `manage.py dead_letters` command.

`commands/dead_letters.py` is the entry point, and the subcommands are in `subcommands/`. Start with `subcommands.base`.
"""
