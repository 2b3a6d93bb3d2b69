"""The `apply-retention` and `unarchive` subcommands.

`apply-retention` deletes the closed letters that are older than the `RETENTION_DAYS` setting allows. If
`RETENTION_STORAGE` is set, they are first archived in files there, from which `unarchive` restores them.
"""

from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

from django.core.exceptions import SuspiciousOperation, ValidationError
from django.core.files.storage import storages
from django.core.management.base import CommandError
from tqdm import tqdm

from deadletters.audit.log import authorize
from deadletters.base import permissions
from deadletters.base.exceptions import error_message
from deadletters.conf import conf
from deadletters.letters.services import retention
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, UsageError, add_subcommand


def register(subparsers: Any) -> None:
    description = "delete the letters that are older than RETENTION_DAYS allows"
    parser = add_subcommand(subparsers, "apply-retention", handle_apply_retention, description)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--dry-run", action="store_true", help="only count the letters")
    mode.add_argument("--seconds", type=float, default=3600, help="time limit (default: %(default)s)")

    parser = add_subcommand(subparsers, "unarchive", handle_unarchive, "restore letters from retention archives")
    parser.add_argument("files", metavar="FILE", nargs="+", help="a local path, or a name in RETENTION_STORAGE")
    parser.add_argument("--comment", default="", help="comment for the audit log")


def handle_apply_retention(context: Context) -> int:
    actor = authorize(context.user, permissions.PURGE)
    if not conf().retention_days:
        raise UsageError("Retention is off. Set RETENTION_DAYS to turn it on.")
    expired = {status: letters.count() for status, letters in retention.get_expired_letters().items()}
    if context.options.dry_run:
        context.write_result({"expired": expired}, f"Would delete: {_format_counts(expired)}.")
        return SUCCESS

    deleted = Counter(dict.fromkeys(expired, 0))
    with tqdm(total=sum(expired.values()), unit="letter", disable=None) as progress:
        for status, count in retention.delete_expired(seconds=context.options.seconds, actor=actor):
            deleted[status] += count
            progress.update(count)
    context.write_result({"deleted": dict(deleted)}, f"Deleted: {_format_counts(deleted)}.")
    if any(letters.exists() for letters in retention.get_expired_letters().values()):
        context.write_message("Some expired letters remain, because they were in use or the time limit was reached.")
        return FAILURE
    return SUCCESS


def handle_unarchive(context: Context) -> int:
    for path in context.options.files:
        try:
            with _open_archive(path) as file:
                counts = retention.restore_archive(file, user=context.user, reason=context.options.comment)
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror or error}") from error
        except ValidationError as error:
            raise UsageError(f"{path}: {error_message(error)}") from error
        context.write_result({"file": path, **counts}, f"{path}: {_format_counts(counts)}.")
    return SUCCESS


def _open_archive(path: str) -> IO[bytes]:
    """Open the archive at the local `path`. If no such file exists, look for it in the retention storage."""
    alias = conf().retention_storage
    if alias and not Path(path).exists():
        with suppress(SuspiciousOperation):  # The path leads outside the storage.
            return storages[alias].open(path, "rb")
    return Path(path).open("rb")


def _format_counts(counts: dict[str, int]) -> str:
    return ", ".join(f"{count:,} {name.replace('_', ' ')}" for name, count in counts.items())
