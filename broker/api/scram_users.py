"""DescribeUserScramCredentials (key 50) and AlterUserScramCredentials (key 51). Source: KIP-554.

The client sends a salted password, which is as sensitive as the password itself. The broker derives
the SCRAM keys from it, and only those keys are stored.
"""

from collections import Counter
from collections.abc import Iterable

from broker.api.changes import forward_change, request_id
from broker.api.context import BrokerServices, RequestContext, in_thread
from broker.api.declaration import ALTER, DESCRIBE, Api, Limit, Rule, on_cluster
from klamm.common.errors import API_MESSAGE_CHARACTERS_MAX, ErrorCode
from klamm.common.request_limits import ACLS_MAX
from klamm.metadata.access import ScramMechanism
from klamm.metadata.image import MetadataImage
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
)
from klamm.protocol.messages.describe_user_scram_credentials import (
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)
from klamm.security import scram
from klamm.v1 import admin_pb2 as pb
from klamm.v1 import records_pb2

ALTER_TIMEOUT_MS = 30_000
"""The request has no timeout; this is Kafka's default `request.timeout.ms`."""

_KNOWN_MECHANISMS = frozenset(map(int, ScramMechanism))
_DESCRIBED_TWICE_MESSAGE = (
    "Cannot describe SCRAM credentials for the same user twice in a single request"
)
_ALTERED_TWICE_MESSAGE = "A user credential cannot be altered twice in the same request"
_NOT_FOUND_MESSAGE = "Attempt to describe a user credential that does not exist"


def describe(
    image: MetadataImage, context: RequestContext, request: DescribeUserScramCredentialsRequest
) -> DescribeUserScramCredentialsResponse:
    """Return the credentials of the requested users, or of all."""
    by_user: dict[str, list[CredentialInfo]] = {}
    for (user, mechanism), credential in sorted(image.scram.items()):
        info = CredentialInfo(mechanism=mechanism, iterations=credential.iterations)
        by_user.setdefault(user, []).append(info)
    requested = Counter(user.name for user in request.users or ()) or Counter(by_user.keys())
    results = []
    for user, count in requested.items():
        result = DescribeUserScramCredentialsResult(user=user)
        if count > 1:
            result.error_code = ErrorCode.DUPLICATE_RESOURCE
            result.error_message = f"{_DESCRIBED_TWICE_MESSAGE}: {user}"[
                :API_MESSAGE_CHARACTERS_MAX
            ]
        elif user not in by_user:
            result.error_code = ErrorCode.RESOURCE_NOT_FOUND
            result.error_message = f"{_NOT_FOUND_MESSAGE}: {user}"[:API_MESSAGE_CHARACTERS_MAX]
        else:
            result.credential_infos = by_user[user]
        results.append(result)
    return DescribeUserScramCredentialsResponse(results=results)


def _validation_errors(altered: Iterable[tuple[str, int]]) -> dict[str, tuple[ErrorCode, str]]:
    """Return each user's first error among these users and mechanisms, with Kafka's message."""
    errors: dict[str, tuple[ErrorCode, str]] = {}
    seen_users = set()
    for name, mechanism in altered:
        if name in seen_users:
            errors.setdefault(name, (ErrorCode.DUPLICATE_RESOURCE, _ALTERED_TWICE_MESSAGE))
        elif not name:
            errors[name] = ErrorCode.UNACCEPTABLE_CREDENTIAL, "Username must not be empty"
        elif mechanism not in _KNOWN_MECHANISMS:
            errors[name] = ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism"
        seen_users.add(name)
    return errors


async def alter(
    services: BrokerServices, context: RequestContext, request: AlterUserScramCredentialsRequest
) -> AlterUserScramCredentialsResponse:
    """Change credentials. As in Kafka, a request may change only one per user, even if they are for
    different mechanisms."""
    altered = [(deletion.name, deletion.mechanism) for deletion in request.deletions]
    altered += [(upsertion.name, upsertion.mechanism) for upsertion in request.upsertions]
    errors = _validation_errors(altered)
    credentials = [
        records_pb2.UserScramCredentialRecord(user=deletion.name, mechanism=deletion.mechanism)
        for deletion in request.deletions
        if deletion.name not in errors
    ]
    for upsertion in request.upsertions:
        if upsertion.name in errors:
            continue
        mechanism = ScramMechanism(upsertion.mechanism)
        salted_password = bytes(upsertion.salted_password)
        credential = scram.credential(
            mechanism, salted_password, bytes(upsertion.salt), max(0, upsertion.iterations)
        )
        credentials.append(
            records_pb2.UserScramCredentialRecord(
                user=upsertion.name,
                mechanism=upsertion.mechanism,
                salt=credential.salt,
                stored_key=credential.stored_key,
                server_key=credential.server_key,
                # 0 would delete the credential; 1 is refused as too low.
                iterations=credential.iterations or 1,
            )
        )
    controller_request = pb.AlterUserScramCredentialsRequest(
        credentials=credentials, principal=context.principal, request_id=request_id(context)
    )

    async def send(timeout_ms: int) -> pb.AlterUserScramCredentialsResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.alter_user_scram_credentials(
            controller_request, timeout_ms=timeout_ms
        )

    response = await forward_change(services, ALTER_TIMEOUT_MS, send)
    results = [
        AlterUserScramCredentialsResult(
            user=user.user, error_code=user.error_code, error_message=user.error_message or None
        )
        for user in response.users
    ]
    results += [
        AlterUserScramCredentialsResult(user=user, error_code=code, error_message=message)
        for user, (code, message) in sorted(errors.items())
    ]
    return AlterUserScramCredentialsResponse(results=results)


APIS = (
    Api(
        ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS,
        in_thread(describe),
        Rule(on_cluster(DESCRIBE)),
        has_large_responses=True,
    ),
    Api(
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS,
        alter,
        Rule(on_cluster(ALTER)),
        is_change=True,
        limits=[Limit(ACLS_MAX, "credentials", ["deletions", "upsertions"])],
    ),
)
