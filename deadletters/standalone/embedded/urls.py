"""Connection URLs, secrets and the build id for the stand-alone product's settings."""

import secrets
import subprocess
from importlib import metadata
from pathlib import Path
from urllib.parse import quote

from deadletters.standalone.embedded.paths import DataPaths, get_or_create_secret

ROLE = "deadletters"
DATABASE = "deadletters_v2"


def secret_key(data: Path) -> str:
    """Return Django's SECRET_KEY, generating it on first use."""
    return get_or_create_secret(data / "secret-key", lambda: secrets.token_urlsafe(64))


def database_password(data: Path) -> str:
    """Return the password of the application's role, generating it on first use."""
    return get_or_create_secret(data / "database-password")


def database_url(data: Path) -> str:
    """Return the URL of the embedded PostgreSQL, in a form that both Django and psql accept."""
    host = quote(str(DataPaths(data=data).sockets), safe="")
    return f"postgresql://{ROLE}:{database_password(data)}@/{DATABASE}?host={host}"


def broker_url(data: Path) -> str:
    """Return the URL of the embedded Valkey, for Celery."""
    return f"redis+socket://{quote(str(DataPaths(data=data).valkey_socket))}"


def source_revision(base: Path) -> str:
    """Return the git revision of `base`, or the package version if it is not a checkout."""
    if (base / ".git").exists():
        command = ["git", "-C", str(base), "rev-parse", "--short=12", "HEAD"]
        try:
            return subprocess.run(command, capture_output=True, text=True, check=True, timeout=5).stdout.strip()
        except OSError, subprocess.SubprocessError:
            pass  # git is not installed, or another user owns the checkout.
    return metadata.version("deadletters")
