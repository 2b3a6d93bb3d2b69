"""The `tokens` subcommands, which create, list and revoke users' API tokens."""

from typing import Any

from deadletters.contrib.api.tokens import create_token, list_tokens, revoke_token
from deadletters.management.subcommands.base import SUCCESS, Context, add_subcommand, get_active_user
from deadletters.management.subcommands.options import add_comment_option


def register(subparsers: Any) -> None:
    actions = subparsers.add_parser("tokens", help="manage API tokens").add_subparsers(metavar="ACTION", required=True)
    create = add_subcommand(actions, "create", handle_create, "print a new token that has a user's permissions")
    create.add_argument("username")
    create.add_argument("--days", type=int, default=90, help="days until the token expires (default: 90)")
    create.add_argument("--name", default="", help="a name for the audit log, such as the program that uses it")
    add_comment_option(create)
    add_subcommand(actions, "list", handle_list, "list the tokens, without their secrets")
    revoke = add_subcommand(actions, "revoke", handle_revoke, "delete a token")
    revoke.add_argument("id", help="the token's id, from `tokens list`")
    add_comment_option(revoke)


def handle_create(context: Context) -> int:
    options = context.options
    owner = get_active_user(options.username)
    token = create_token(user=context.user, owner=owner, days=options.days, name=options.name, reason=options.comment)
    context.write_message(f"Token {token['id']} expires at {token['expires_at']}. It is shown only once.")
    context.write_result(token, token["token"])
    return SUCCESS


def handle_list(context: Context) -> int:
    for token in list_tokens(user=context.user):
        line = f"{token['id']}  {token['user']}  expires {token['expires_at'] or 'never'}  {token['name']}"
        context.write_result(token, line.rstrip())
    return SUCCESS


def handle_revoke(context: Context) -> int:
    token = revoke_token(user=context.user, token_id=context.options.id, reason=context.options.comment)
    context.write_result(token, f"Revoked token {token['id']} of {token['user']}.")
    return SUCCESS
