"""The Whizbang connector. See `docs/how-to/whizbang.md`."""

from deadletters.connectors.whizbang.connector import WhizbangConnector

__all__ = ["WhizbangConnector"]
