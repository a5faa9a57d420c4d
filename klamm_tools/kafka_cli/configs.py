"""`kafka-configs`: show and change configs, client quotas and user credentials."""

import re
from argparse import Namespace
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, KlammError
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.configs_parser import (
    BROKERS,
    CLIENT_METRICS,
    CLIENTS,
    DEFAULT,
    GROUPS,
    IPS,
    LOGGERS,
    QUOTA_TYPES,
    TOPICS,
    USERS,
    Entities,
    parse,
)
from klamm_tools.kafka_cli.output import say

if TYPE_CHECKING:
    from klamm.metadata.access import ScramMechanism
    from klamm_tools.admin_client.configs import Change, Config, ConfigSource, Resource
    from klamm_tools.admin_client.kafka_client import KafkaClient
    from klamm_tools.admin_client.quorum import Client
    from klamm_tools.admin_client.users import NewPassword

ITERATIONS = 4_096
ITERATIONS_MIN = 4_096
"""The minimum number of iterations for hashing a password."""

_OUTSIDE_BRACKETS = r"(?=[^\]]*(?:\[|$))"
_PASSWORD = re.compile(r"(?:iterations=(-?[0-9]*),)?password=(.*)")


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options, entities = parse(arguments)
    work = _alter if options.alter else _describe
    try:
        if options.bootstrap_controller:
            command.run_with_quorum_client(
                options, lambda client: _alter_at_controller(client, entities, options)
            )
        else:
            command.run_with_client(options, lambda client: work(client, entities, options))
    except ToolError:
        raise
    except KlammError as error:
        command.print_stderr(
            f"Error while executing config command with args '{' '.join(arguments)}'"
        )
        command.print_stderr(_cause(error))
        return command.FAILED
    return 0


def _cause(error: KlammError) -> str:
    from klamm_tools.admin_client.error_descriptions import java_text

    if isinstance(error, ApiError):
        return f"java.util.concurrent.ExecutionException: {java_text(error)}"
    return command.text_of(error)


def _added_configs(options: Namespace) -> dict[str, str]:
    """The configs of --add-config and --add-config-file.

    Raises:
        ToolError: They are invalid.
    """
    configs = {}
    if options.add_config_file is not None:
        from klamm.config.properties import read_properties

        text = command.read_text(options.add_config_file)
        configs = {entry.key: entry.value for entry in read_properties(text)}
    elif options.add_config is not None:
        parts = re.split(f",{_OUTSIDE_BRACKETS}", options.add_config.rstrip(","))
        pairs = [re.split(rf"\s*=\s*{_OUTSIDE_BRACKETS}", part) for part in parts]
        if any(len(pair) != 2 for pair in pairs):
            raise ToolError(
                'Invalid entity config: all configs to be added must be in the format "key=val" or '
                ' "key=[val1,val2]" to group values which contain commas.'
            )
        configs = {key.strip(): re.sub(r"[\[\]]", "", value).strip() for key, value in pairs}
    for key in configs:
        if not re.fullmatch(r"[$a-zA-Z0-9._-]*", key):
            raise ToolError(f"Invalid character found for config key: {key}")
    return configs


def _deleted_keys(options: Namespace) -> list[str]:
    return [key.strip() for key in (options.delete_config or "").split(",") if key.strip()]


def _changes(added: Mapping[str, str], deleted: Sequence[str]) -> "list[Change]":
    from klamm_tools.admin_client.configs import Change, Operation

    changes = [Change(key, Operation.DELETE) for key in deleted]
    return changes + [Change(key, Operation.SET, value) for key, value in added.items()]


async def _alter_at_controller(client: "Client", entities: Entities, options: Namespace) -> None:
    from klamm_tools.admin_client import configs

    kind = entities.types[0]
    name = entities.names[0]
    changes = _changes(_added_configs(options), _deleted_keys(options))
    await configs.alter_at_controller(client, _resource(kind, name), changes)
    _print_completed(kind, name)


async def _alter(client: "KafkaClient", entities: Entities, options: Namespace) -> None:
    added = _added_configs(options)
    deleted = _deleted_keys(options)
    kind = entities.types[0]
    name = entities.names[0]
    if kind in QUOTA_TYPES:
        await _alter_clients(client, entities, added, deleted)
    else:
        await _alter_configs(client, kind, name, added, deleted)
    _print_completed(kind, name)


def _print_completed(kind: str, name: str) -> None:
    if name == DEFAULT:
        say(f"Completed updating default config for {kind} in the cluster.")
    else:
        say(f"Completed updating config for {kind[:-1]} {name}.")


async def _alter_configs(
    client: "KafkaClient", kind: str, name: str, added: Mapping[str, str], deleted: Sequence[str]
) -> None:
    from klamm_tools.admin_client import configs

    resource = _resource(kind, name)
    if kind == LOGGERS:
        known = {config.name for config in await configs.describe(client, resource)}
        if unknown := [key for key in (*deleted, *added) if key not in known]:
            raise ToolError(f"Invalid broker logger(s): {','.join(unknown)}")
    await configs.alter(client, resource, _changes(added, deleted))


async def _alter_clients(
    client: "KafkaClient", entities: Entities, added: Mapping[str, str], deleted: Sequence[str]
) -> None:
    """Change quotas, or the passwords of a user."""
    from klamm.metadata.quotas import CLIENT_QUOTAS, IP_QUOTAS

    is_user = entities.types == [USERS]
    quotas = IP_QUOTAS if entities.types == [IPS] else CLIENT_QUOTAS
    mechanisms = _mechanisms()
    for keys, verb in ((added, "added"), (deleted, "deleted")):
        allowed = {*quotas, *mechanisms} if is_user else quotas
        if unknown := [key for key in keys if key not in allowed]:
            kind = entities.types[0] if is_user or entities.types == [IPS] else CLIENTS
            config_kinds = {
                USERS: "quota and SCRAM credential",
                CLIENTS: "quota",
                IPS: "connection quota",
            }
            raise ToolError(
                f"Only {config_kinds[kind]} configs can be {'added' if kind == IPS else verb} "
                f"for '{kind}' using --bootstrap-server. Unexpected config names: "
                f"{', '.join(unknown)}"
            )
    if mechanisms.keys().isdisjoint((*added, *deleted)):
        await _alter_quotas(client, entities, added, deleted)
        return
    if DEFAULT in entities.names:
        raise ToolError(
            "The use of --entity-default or --user-defaults is not allowed with User SCRAM "
            "Credentials using --bootstrap-server."
        )
    if not quotas.isdisjoint((*added, *deleted)):
        raise ToolError(
            f"Cannot alter both quota and SCRAM credential configs simultaneously for '{USERS}' "
            "using --bootstrap-server."
        )
    from klamm_tools.admin_client import users

    new = [_password(mechanisms[key], value) for key, value in added.items()]
    removed = [mechanisms[key] for key in deleted]
    await users.alter(client, entities.names[0], new, removed)


async def _alter_quotas(
    client: "KafkaClient", entities: Entities, added: Mapping[str, str], deleted: Sequence[str]
) -> None:
    from klamm_tools.admin_client import quotas

    entity = entities.quota_entity
    entries = await quotas.describe(client, entity, strict=True)
    known = {value.key for entry in entries for value in entry.values}
    if unknown := [key for key in deleted if key not in known]:
        raise ToolError(f"Invalid config(s): {','.join(unknown)}")
    values: dict[str, float | None] = dict.fromkeys(deleted)
    for key, text in added.items():
        try:
            values[key] = float(text)
        except ValueError:
            raise ToolError(f"Cannot parse quota configuration value for {key}: {text}") from None
    await quotas.alter(client, entity, values)


def _mechanisms() -> "dict[str, ScramMechanism]":
    """The SCRAM mechanisms by their names in configs."""
    from klamm.metadata.access import ScramMechanism

    return {mechanism.name.replace("_", "-"): mechanism for mechanism in ScramMechanism}


def _password(mechanism: "ScramMechanism", text: str) -> "NewPassword":
    """Parse the value of a SCRAM mechanism.

    Raises:
        ToolError: It is invalid.
    """
    from klamm_tools.admin_client.users import NewPassword

    match = _PASSWORD.fullmatch(text)
    if match is None:
        raise ToolError(f"Invalid credential property {mechanism.name}={text}")
    iterations = ITERATIONS if match[1] in (None, "-1") else int(match[1] or 0)
    if iterations < ITERATIONS_MIN:
        raise ToolError(
            f"Iterations {iterations} is less than the minimum {ITERATIONS_MIN} required for "
            f"{mechanism.name.replace('_', '-')}"
        )
    return NewPassword(mechanism, iterations, match[2])


async def _describe(client: "KafkaClient", entities: Entities, options: Namespace) -> None:
    kind = entities.types[0]
    if kind in QUOTA_TYPES:
        await _describe_clients(client, entities)
        return
    names = entities.names
    if not (names and options.all):
        known = await _names(client, kind)
        if names and names[0] != DEFAULT and names[0] not in known:
            say(f"The {kind[:-1]} '{names[0]}' doesn't exist and doesn't have dynamic config.")
            return
        names = names or known
    await _describe_configs(client, kind, names, include_defaults=options.all)


async def _names(client: "KafkaClient", kind: str) -> list[str]:
    """The names of all resources of a type."""
    from klamm_tools.admin_client import configs, topics
    from klamm_tools.admin_client.configs import ResourceType

    if kind == TOPICS:
        return await topics.names(client)
    if kind in (BROKERS, LOGGERS):
        return [*map(str, sorted(await client.brokers())), DEFAULT]
    if kind == CLIENT_METRICS:
        return await configs.names(client, ResourceType.CLIENT_METRICS)
    from klamm_tools.admin_client import (
        groups,  # It takes a tenth of the time of the whole command.
    )

    running = {group.group_id for group in await groups.list_groups(client)}
    return sorted(running.union(await configs.names(client, ResourceType.GROUP)))


async def _describe_configs(
    client: "KafkaClient", kind: str, names: Sequence[str], *, include_defaults: bool
) -> None:
    from klamm_tools.admin_client import configs
    from klamm_tools.admin_client.kafka_client import value_of

    described = {}
    if kind not in (BROKERS, LOGGERS):  # Each broker describes only itself.
        resource_type = _resource(kind, "").type
        described = await configs.describe_all(client, resource_type, names, with_synonyms=True)
    for name in names:
        if name == DEFAULT:
            say(f"Default configs for {kind} in the cluster are:")
        else:
            say(f"{'All' if include_defaults else 'Dynamic'} configs for {kind[:-1]} {name} are:")
        if name in described:
            entries = value_of(described[name])
        else:
            entries = await configs.describe(client, _resource(kind, name), with_synonyms=True)
        source = None if include_defaults else _dynamic_source(kind, name)
        for entry in sorted(entries, key=lambda entry: entry.name):
            if source in (None, entry.config_source):
                _print_config(entry)


def _print_config(entry: "Config") -> None:
    from klamm_tools.admin_client.configs import ConfigSource

    synonyms = [
        f"{ConfigSource(synonym.source).name}:{synonym.name}={_or_null(synonym.value)}"
        for synonym in entry.synonyms
    ]
    is_sensitive = str(entry.is_sensitive).lower()
    say(
        f"  {entry.name}={_or_null(entry.value)} sensitive={is_sensitive} "
        f"synonyms={{{', '.join(synonyms)}}}"
    )


def _dynamic_source(kind: str, name: str) -> "ConfigSource | None":
    """The source of the configs that can be changed, or None for loggers, which have no other
    source."""
    from klamm_tools.admin_client.configs import ConfigSource

    if kind == BROKERS and name == DEFAULT:
        return ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG
    if kind == LOGGERS:
        return None
    return ConfigSource[f"DYNAMIC_{_resource(kind, name).type.name}_CONFIG"]


def _resource(kind: str, name: str) -> "Resource":
    from klamm_tools.admin_client.configs import Resource, ResourceType

    types = {
        TOPICS: ResourceType.TOPIC,
        BROKERS: ResourceType.BROKER,
        LOGGERS: ResourceType.BROKER_LOGGER,
        CLIENT_METRICS: ResourceType.CLIENT_METRICS,
        GROUPS: ResourceType.GROUP,
    }
    return Resource(types[kind], name)


async def _describe_clients(client: "KafkaClient", entities: Entities) -> None:
    """Print quotas, and the mechanisms for which users have passwords."""
    from klamm_tools.admin_client import quotas, users

    any_name = [QUOTA_TYPES[kind] for kind in entities.types[len(entities.names) :]]
    for entry in await quotas.describe(client, entities.quota_entity, any_name, strict=True):
        names = {part.entity_type: part.entity_name for part in entry.entity}
        entity_text = ", ".join(
            f"the default {word}" if names[kind] is None else f"{word} '{names[kind]}'"
            for kind, word in (("user", "user-principal"), ("client-id", "client-id"), ("ip", "ip"))
            if kind in names
        )
        limits = sorted(f"{limit.key}={_java_number(limit.value)}" for limit in entry.values)
        say(f"Quota configs for {entity_text} are {', '.join(limits)}")
    if entities.types != [USERS] or DEFAULT in entities.names:
        return
    by_user: dict[str, list[str]] = {}
    for user, mechanism, iterations in await users.credentials(client, entities.names):
        name = mechanism.name.replace("_", "-")
        by_user.setdefault(user, []).append(f"{name}=iterations={iterations}")
    for user, credentials in by_user.items():
        credentials_text = ", ".join(credentials)
        say(f"SCRAM credential configs for user-principal '{user}' are {credentials_text}")


def _or_null(value: str | None) -> str:
    """Java prints None as null."""
    return "null" if value is None else value


def _java_number(value: float) -> str:
    """A number as Java prints it: 1048576.0, 1.0E7."""
    if 1e-3 <= abs(value) < 1e7 or value == 0:
        return str(float(value))
    digits, exponent = f"{Decimal(repr(value)).normalize():E}".split("E")
    return f"{digits}{'' if '.' in digits else '.0'}E{int(exponent)}"
