"""Import the dead letters of Whizbang, a .NET messaging library that keeps its queues in PostgreSQL.

The code is in `connector`. See also `docs/how-to/whizbang.md`.
"""

from deadletters.connectors.whizbang.connector import WhizbangConnector

__all__ = ["WhizbangConnector"]
