"""Parse JVM stack traces in the format of `Throwable.printStackTrace`."""

import re
from collections.abc import Sequence

from deadletters.common.stack_traces.base import ParsedException, find_exception, parse_exception_line, with_frames

# at java.base/java.util.Objects.requireNonNull(Objects.java:209)
FRAME = re.compile(r"\s*at (?P<method>[^\s(]+)\((?:[\w$-]+\.[a-z]+(?::-?\d+)?|Native Method|Unknown Source)\)")
_THREAD_PREFIX = re.compile(r'^Exception in thread "[^"]*" ')
_LIBRARY = re.compile(
    r"(?:javax?|jakarta|jdk|sun|kotlinx?|scala|groovy|clojure|akka|reactor|feign|okhttp3|okio|retrofit2|oracle"
    r"|ch\.qos|redis\.clients|software\.amazon"
    r"|com\.(?:sun|google|fasterxml|zaxxer|mysql|mongodb|rabbitmq|amazonaws|azure|microsoft)"
    r"|io\.(?:netty|grpc|micrometer|micronaut|quarkus|vertx|reactivex|lettuce|opentelemetry|undertow)"
    r"|org\.(?:springframework|apache|hibernate|postgresql|eclipse|jboss|jooq|glassfish|aspectj|slf4j|quartz))\."
)
# Generated proxy classes, such as "Billing$$SpringCGLIB$$0" and "$Proxy12".
_PROXY = re.compile(r"\$\$|\$Proxy|\$HibernateProxy")
# The number of a lambda or an anonymous class, as in "lambda$charge$0" and "Billing$1".
_GENERATED_NUMBER = re.compile(r"\$\d+")


def parse(lines: Sequence[str]) -> list[ParsedException]:
    """Return the last "Caused by" exception, or the only exception."""
    start = next((index for index, line in enumerate(lines) if FRAME.match(line)), None)
    if start is None:
        return []
    root_cause = find_exception([_THREAD_PREFIX.sub("", line) for line in lines[:start]])
    # The lines below each exception, outermost exception first.
    stacks: list[list[str]] = [[]]
    suppressed_indent = None
    for line in lines:
        text = line.lstrip()
        indent = len(line) - len(text)
        is_cause = text.startswith("Caused by: ")
        # Skip suppressed exceptions and their causes, which come from cleanup code and do not identify the error. The
        # main chain continues at the next "Caused by" that is indented less than the "Suppressed" line.
        if suppressed_indent is not None and not (is_cause and indent < suppressed_indent):
            continue
        suppressed_indent = indent if text.startswith("Suppressed: ") else None
        if is_cause:
            root_cause = parse_exception_line(text.removeprefix("Caused by: "))
            stacks.append([])
        else:
            stacks[-1].append(text)
    # A cause omits the frames that it shares with its wrapper ("... 12 more"), so continue with the wrapper's.
    methods = (find_application_method(line) for stack in reversed(stacks) for line in stack)
    return [with_frames(root_cause, (_GENERATED_NUMBER.sub("", method) for method in methods if method))]


def find_application_method(line: str) -> str:
    """Return the method in a stack frame line, or "" if the line is not a frame of the application's own code."""
    if not (match := FRAME.match(line)):
        return ""
    method = match["method"].rpartition("/")[2]  # Remove the class loader and module.
    return "" if _LIBRARY.match(method) or _PROXY.search(match["method"]) else method
