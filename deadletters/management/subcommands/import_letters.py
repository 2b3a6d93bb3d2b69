"""The `import` subcommand."""

import shutil
import sys
from collections import Counter
from contextlib import ExitStack, suppress
from copy import copy
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any

from tqdm import tqdm

from deadletters.audit import log
from deadletters.connectors import Connector, ConnectorError
from deadletters.connectors.importing import importer, jsonlines
from deadletters.connectors.importing.storage import ImportOutcome
from deadletters.connectors.registry import get_connector, get_connectors
from deadletters.core import permissions
from deadletters.core.rights import get_allowed_sources
from deadletters.management.subcommands.base import (
    FAILURE,
    SUCCESS,
    Context,
    UsageError,
    add_subcommand,
    parse_non_empty,
)


def register(subparsers: Any) -> None:
    parser = add_subcommand(subparsers, "import", handle_import, "import failed messages from connectors or a file")
    parser.add_argument("names", nargs="*", metavar="CONNECTOR", help="the connectors to import from (default: all)")
    parser.add_argument(
        "--file",
        type=parse_non_empty,
        help="read this JSON Lines file instead (- for stdin); its letters belong to CONNECTOR, if given",
    )


def handle_import(context: Context) -> int:
    log.authorize_ignoring_limits(context.user, permissions.TRIAGE)
    path = context.options.file
    try:
        connectors = [get_connector(name) for name in context.options.names]
    except ConnectorError as error:
        raise UsageError(str(error)) from error
    if path:
        if len(connectors) > 1:
            raise UsageError("A file can be imported into only one connector.")
        connectors = connectors or [jsonlines.FileSource("file")]
        if not get_allowed_sources(context.user, permissions.TRIAGE).is_all:
            # The user can write anything in the file, so it must not reach the letters of other sources.
            connectors = [copy(connectors[0])]
            connectors[0].kind = connectors[0].kind.without_trust()
    elif pushed := [connector.name for connector in connectors if not connector.polls]:
        raise UsageError(f"{pushed[0]} reports its own failures, so there is nothing to fetch.")
    elif not connectors:
        connectors = [connector for connector in get_connectors().values() if connector.polls]
        if not connectors:
            raise UsageError("No connector to import from is configured. Configure one, or pass --file.")

    actor = log.authorize(context.user, permissions.TRIAGE, sources=[connector.name for connector in connectors])
    exit_code = SUCCESS
    for connector in connectors:
        log.record(actor=actor, action="import", after={"source": connector.name})
        try:
            # disable=None hides the bar unless stderr is a terminal.
            with tqdm(desc=connector.name, unit=" messages", disable=None) as bar:
                counts = _import_file(connector, path, bar) if path else _import_connector(context, connector, bar)
        except (ConnectorError, OSError) as error:
            context.write_message(f"{connector.name}: {error}")
            exit_code = FAILURE
            continue
        numbers = {str(outcome): counts[outcome] for outcome in ImportOutcome}
        summary = "{created:,} created, {reopened:,} reopened, {duplicate:,} already imported".format(**numbers)
        context.write_result({"source": connector.name, **numbers}, f"{connector.name}: {summary}")
    return exit_code


def _import_connector(context: Context, connector: Connector, bar: Any) -> Counter[ImportOutcome]:
    if not bar.disable:
        with suppress(ConnectorError):  # The import fails in the same way, and records the error.
            bar.reset(total=connector.count_pending(importer.get_cursor(connector)))
    result = importer.run_import(connector, on_progress=bar.update)
    for warning in result.warnings:
        context.write_message(f"{connector.name}: Warning: {warning}")
    return result.counts


def _import_file(connector: Connector, path: str, bar: Any) -> Counter[ImportOutcome]:
    counts: Counter[ImportOutcome] = Counter()
    with ExitStack() as stack:
        file: IO[bytes] = sys.stdin.buffer if path == "-" else stack.enter_context(Path(path).open("rb"))
        if not file.seekable():  # The file is read twice, so that an invalid line stops the import before it starts.
            pipe, file = file, stack.enter_context(TemporaryFile())
            shutil.copyfileobj(pipe, file)
        bar.reset(total=jsonlines.validate_file(file))
        for batch in jsonlines.read_batches(file, file_name=Path(path).name, connector=connector):
            counts += importer.store_batch(connector, batch)
            bar.update(len(batch.messages))
    return counts
