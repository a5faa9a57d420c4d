"""Lists and changes the SCRAM credentials of users.

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request.
"""

import secrets
from collections.abc import Iterable
from typing import NamedTuple

from klamm.common.errors import ErrorCode
from klamm.metadata.access import ScramMechanism
from klamm.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from klamm.protocol.messages.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    UserName,
)
from klamm.security.scram import salted_password
from klamm_tools.admin_client.kafka_client import KafkaClient, check

SALT_BYTES = 16


class Credential(NamedTuple):
    """What a cluster shows of a user's password."""

    user: str
    mechanism: ScramMechanism
    iterations: int


class NewPassword(NamedTuple):
    mechanism: ScramMechanism
    iterations: int
    password: str


async def credentials(client: KafkaClient, users: Iterable[str] = ()) -> list[Credential]:
    """The credentials of these users, or of all, in alphabetical order. Users without any are
    missing."""
    requested = [UserName(name=user) for user in users]
    request = DescribeUserScramCredentialsRequest(users=requested or None)
    response = await client.any(request)
    check(response)
    user_credentials = []
    for result in response.results:
        if result.error_code == ErrorCode.RESOURCE_NOT_FOUND:
            continue
        check(result)
        user_credentials += [
            Credential(result.user, ScramMechanism(info.mechanism), info.iterations)
            for info in result.credential_infos
        ]
    return sorted(user_credentials)


async def alter(
    client: KafkaClient,
    user: str,
    passwords: Iterable[NewPassword] = (),
    removed: Iterable[ScramMechanism] = (),
) -> None:
    """Set or remove passwords of a user. The broker only gets hashes. It refuses more than one
    change in a request, even for two mechanisms."""
    upsertions = []
    for mechanism, iterations, password in passwords:
        salt = secrets.token_bytes(SALT_BYTES)
        upsertions.append(
            ScramCredentialUpsertion(
                name=user,
                mechanism=mechanism,
                iterations=iterations,
                salt=salt,
                salted_password=salted_password(mechanism, password, salt, iterations),
            )
        )
    deletions = [ScramCredentialDeletion(name=user, mechanism=mechanism) for mechanism in removed]
    request = AlterUserScramCredentialsRequest(deletions=deletions, upsertions=upsertions)
    response = await client.any(request)
    for result in response.results:
        check(result)
