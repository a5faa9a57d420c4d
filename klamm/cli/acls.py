"""`klamm acls check`: shows which ACL decides. `kafka-acls` lists and changes them."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Annotated

import typer

from klamm.cli import acl_words, output
from klamm.cli.connection import Connection, pass_connection
from klamm.cli.options import Output, OutputOption
from klamm.common.config.security import AuthorizerConfig, super_users
from klamm.common.errors import ApiError, CommandError, ErrorCode
from klamm.common.metadata.access import (
    CLUSTER,
    AccessControlEntry,
    AclFilter,
    AclOperation,
    AclResourceType,
    PatternType,
)
from klamm.common.persistent_map import Map
from klamm.common.security.acls import ANYTHING, Authorizer, Requester

if TYPE_CHECKING:
    from klamm.admin.kafka_client import KafkaClient

app = typer.Typer(no_args_is_help=True, rich_markup_mode=None, help="Permissions of users.")

DENIED = 1
"""The exit status if the operation is denied."""

_HINTS = {
    ErrorCode.SECURITY_DISABLED: (
        "This cluster has no ACLs: everybody may do everything (SECURITY_DISABLED). `klamm up "
        "--secure` starts a cluster with ACLs. For other clusters, set on brokers and controllers "
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer, and "
        "super.users=User:… for the administrator."
    ),
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: (
        "You may not do this (CLUSTER_AUTHORIZATION_FAILED). It takes a user in super.users, or "
        "the permission to describe the cluster: `kafka-acls --add --allow-principal User:NAME "
        "--cluster --operation Describe`."
    ),
}


Topic = Annotated[
    str | None, typer.Option("--topic", metavar="NAME", help="Check access to this topic.")
]
Group = Annotated[
    str | None, typer.Option("--group", metavar="NAME", help="Check access to this group.")
]
TransactionalId = Annotated[
    str | None,
    typer.Option(
        "--transactional-id", metavar="NAME", help="Check access to this transactional id."
    ),
]
Cluster = Annotated[bool, typer.Option("--cluster", help="Check access to the cluster itself.")]


@app.callback()
def _acls() -> None:
    """Show what ACLs, the permissions of users, allow."""


@app.command("check")
@pass_connection
def check(
    connection: Connection,
    user: Annotated[str, typer.Option("--user", metavar="NAME", help="The user.")],
    operation: Annotated[
        str, typer.Option("--operation", metavar="OPERATION", help="The operation: read, write, …")
    ],
    topic: Topic = None,
    group: Group = None,
    transactional_id: TransactionalId = None,
    cluster: Cluster = False,
    host: Annotated[
        str | None,
        typer.Option("--host", metavar="IP", help="The client's IP address. [default: any]"),
    ] = None,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Show whether a user may do something, and which ACL decides. The exit status is 1 if the
    operation is denied.

    \b
    klamm acls check --user alice --topic orders --operation read
    """
    connection.check_target()
    kind, name = _resource(topic, group, transactional_id, CLUSTER if cluster else None)
    try:
        what = acl_words.operation(operation)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None
    who = Requester(acl_words.principal(user), host or ANYTHING)
    places = [(kind, name)]
    if what is AclOperation.CREATE and kind is AclResourceType.TOPIC:
        places.append((AclResourceType.CLUSTER, CLUSTER))  # It allows to create topics, too.
    filters = [AclFilter(*place, PatternType.MATCH) for place in places]
    try:
        entries, config = connection.request(lambda client: _rules(client, filters))
    except ApiError as error:
        if error.code in _HINTS:
            raise CommandError(_HINTS[error.code]) from error
        raise
    rules = Map(dict.fromkeys(entries))
    if config is None:
        output.note("Super users are ignored, because you may not see them (describe-configs).")
        config = AuthorizerConfig(super_users=frozenset(), allows_without_acls=False)
    authorizer = Authorizer(config, lambda: rules)
    verdicts = [authorizer.explain(who, what, *place) for place in places]
    verdict = next((verdict for verdict in verdicts if verdict.allowed), verdicts[0])
    if format_ is Output.JSON:
        by = None if verdict.entry is None else acl_words.as_json(verdict.entry)
        output.write_json({"allowed": verdict.allowed, "by": verdict.reason.name, "acl": by})
    else:
        typer.echo(acl_words.explanation(verdict, who, what, kind, name))
    if host is None and any(entry.host != ANYTHING for entry in entries):
        output.note("Some ACLs apply only to certain addresses: use --host.")
    if not verdict.allowed:
        raise typer.Exit(DENIED)


def _resource(*names: str | None) -> tuple[AclResourceType, str]:
    """The type and name of the resource: of the names for these types, only one may be set."""
    kinds = (
        AclResourceType.TOPIC,
        AclResourceType.GROUP,
        AclResourceType.TRANSACTIONAL_ID,
        AclResourceType.CLUSTER,
    )
    named = [(kind, name) for kind, name in zip(kinds, names, strict=True) if name]
    if len(named) != 1:
        raise typer.BadParameter("set one of --topic, --group, --transactional-id and --cluster")
    ((kind, name),) = named
    if name.endswith(ANYTHING):
        raise typer.BadParameter("use a full name, not a prefix")
    return kind, name


async def _rules(
    client: "KafkaClient", filters: Iterable[AclFilter]
) -> tuple[set[AccessControlEntry], AuthorizerConfig | None]:
    """The ACLs that match any of the filters, and the brokers' settings for authorization; None if
    this user may not see them."""
    from klamm.admin import acls, configs

    entries = {entry for which in filters for entry in await acls.describe(client, which)}
    values = await configs.of_brokers(client)
    if values is None:
        return entries, None
    config = AuthorizerConfig(
        super_users=super_users(values.get("super.users", "")),
        allows_without_acls=values.get("allow.everyone.if.no.acl.found") == "true",
    )
    return entries, config
