"""Parse .NET stack traces in the format of `Exception.ToString`."""

import re
from collections.abc import Sequence
from dataclasses import replace

from deadletters.common.stack_traces.base import ParsedException, find_exception, with_frames

#    at Shop.Billing.Charge(Order order) in /src/Billing.cs:line 42
_FRAME = re.compile(r"\s+at (?P<method>[^\s(]+) ?\(")
_LIBRARY = re.compile(
    r"(?:System|Microsoft|Npgsql|Newtonsoft|Polly|Dapper|MediatR|MassTransit|NServiceBus|RabbitMQ|StackExchange"
    r"|Azure|Amazon|Grpc|Castle|Whizbang\.Core)\.|lambda_method"
)
# Captures the real name in the names that the compiler gives to async methods and lambdas, such as
# "Billing.<ChargeAsync>d__4.MoveNext" and "Billing.<>c__DisplayClass2_0.<Charge>b__0".
_GENERATED_METHOD = re.compile(r"(?:[.+]<>c[\w`]*)?[.+]<{1,3}(\w+)>.*")
# The number in "SqlException (0x80131904)".
_NATIVE_ERROR_CODE = re.compile(r"(?<=Exception) \((?:0x)?[0-9A-Fa-f]+\)")
# The code at the start of "23505: duplicate key value".
_SQLSTATE = re.compile(r"([0-9A-Z]{5}): ")


def parse(lines: Sequence[str]) -> list[ParsedException]:
    """Return the innermost exception. For an `AggregateException`, only the first member is used."""
    start = next((index for index, line in enumerate(lines) if _FRAME.match(line)), None)
    if start is None:
        return []
    # The messages are listed outermost first, separated by "---> ". The frames follow, innermost first.
    header = "\n".join(lines[:start]).rpartition("---> ")[2].removeprefix("Unhandled exception. ")
    root_cause = find_exception(_NATIVE_ERROR_CODE.sub("", header).split("\n"))
    if root_cause.type == "Npgsql.PostgresException" and (sqlstate := _SQLSTATE.match(root_cause.message)):
        root_cause = replace(root_cause, code=sqlstate[1])
    frames: list[str] = []
    for line in lines[start:]:
        if "(Inner Exception #" in line:
            break
        match = _FRAME.match(line)
        if match and not _LIBRARY.match(match["method"]):
            frames.append(_GENERATED_METHOD.sub(r".\1", match["method"]))
    return [with_frames(root_cause, frames)]
