"""The `queues` command. Each of its subcommands is in `subcommands/`; start with `subcommands.drain`."""
