"""The subcommands of `manage.py queues`. Each module defines an ordinary `Command` class."""
