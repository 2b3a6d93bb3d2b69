"""The `retire` subcommand, which ends a subscription whose code has been removed.

The database records which event types each perspective subscribes to, and which message types have a dead-letter hook.
Such a subscription outlives its code until an operator retires it. See `deadletters.live_queues.subscriptions`.
"""

from typing import Any

from deadletters.audit.log import authorize
from deadletters.base import permissions
from deadletters.live_queues import subscriptions
from deadletters.management.subcommands.base import SUCCESS, Context, UsageError, add_subcommand, parse_non_empty
from deadletters.management.subcommands.options import add_comment_option
from queues.models import Perspective, Stage
from queues.perspectives.subscriptions import find_perspective


def register(subparsers: Any) -> None:
    description = "retire a perspective, an event type or a dead-letter hook that the running code lacks"
    parser = add_subcommand(subparsers, "retire", handle_retire, description)
    target = parser.add_mutually_exclusive_group(required=True)
    target.add_argument("--perspective", metavar="NAME", type=parse_non_empty, help="any name of the perspective")
    target.add_argument("--hook", metavar="TYPE", type=parse_non_empty, help="the message type that the hook watched")
    parser.add_argument("--type", type=parse_non_empty, help="retire only this event type of the perspective")
    add_comment_option(parser)


def handle_retire(context: Context) -> int:
    options = context.options
    if options.hook and options.type:
        raise UsageError("--type requires --perspective.")
    # The service identifies a subscription by `key` and `message_type`. A hook has an empty `key`. An empty
    # `message_type` retires the whole perspective.
    key = options.perspective or ""
    message_type = options.hook or options.type or ""
    authorize(context.user, permissions.TRIAGE, sources=subscriptions.get_affected_sources(key))
    # `--perspective` can be a perspective's stored key, or any name that the perspective has had. Try the key first,
    # because one perspective's key can also be a name of another. That happens if a rename was declared late.
    perspective = Perspective.objects.exclude(stage=Stage.RETIRED).filter(key=key).first() or find_perspective(key)
    if perspective:
        key = perspective.key
    # `get_missing` raises ValidationError unless the subscription exists and its code has been removed.
    for effect in subscriptions.describe_effects(subscriptions.get_missing(key, message_type)):
        context.write_message(effect)
    context.confirm("Retire the subscription?")
    count = subscriptions.retire_subscription(key=key, type=message_type, user=context.user, reason=options.comment)
    context.write_result({"given_up": count}, f"Retired. Dead letters given up: {count:,}.")
    return SUCCESS
