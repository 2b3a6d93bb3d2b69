"""The `dead_letters` command. Each of its subcommands is in `subcommands/`; start with `subcommands.base`."""
