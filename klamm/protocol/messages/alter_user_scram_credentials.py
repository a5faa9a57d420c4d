"""AlterUserScramCredentials (key 51), version 0: sets or deletes SCRAM credentials (KIP-554)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bytes, Int8, Int16, Int32, String, array, message


@message
class ScramCredentialDeletion:
    name: String = ""
    mechanism: Int8 = 0


@message
class ScramCredentialUpsertion:
    name: String = ""
    mechanism: Int8 = 0
    iterations: Int32 = 0
    salt: Bytes = b""
    salted_password: Bytes = b""


@message
class AlterUserScramCredentialsRequest(Request["AlterUserScramCredentialsResponse"]):
    api_key = ApiKey.ALTER_USER_SCRAM_CREDENTIALS

    deletions: list[ScramCredentialDeletion] = array()
    upsertions: list[ScramCredentialUpsertion] = array()


@message
class AlterUserScramCredentialsResult:
    user: String = ""
    error_code: Int16 = 0
    error_message: String | None = None


@message
class AlterUserScramCredentialsResponse:
    throttle_time_ms: Int32 = 0
    results: list[AlterUserScramCredentialsResult] = array()
