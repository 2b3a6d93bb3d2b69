"""Run PostgreSQL and Valkey as child processes, with all state in one data directory.

Importing this package starts nothing. The exported functions work whether or not the servers are running.
"""

from deadletters.standalone.embedded.paths import data_dir
from deadletters.standalone.embedded.urls import broker_url, database_url, secret_key, source_revision

__all__ = ["broker_url", "data_dir", "database_url", "secret_key", "source_revision"]
