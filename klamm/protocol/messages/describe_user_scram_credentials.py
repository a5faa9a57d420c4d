"""DescribeUserScramCredentials (key 50), version 0: users with SCRAM credentials (KIP-554)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int8, Int16, Int32, String, array, message


@message
class UserName:
    name: String = ""


@message
class DescribeUserScramCredentialsRequest(Request["DescribeUserScramCredentialsResponse"]):
    api_key = ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS

    users: list[UserName] | None = None


@message
class CredentialInfo:
    mechanism: Int8 = 0
    iterations: Int32 = 0


@message
class DescribeUserScramCredentialsResult:
    user: String = ""
    error_code: Int16 = 0
    error_message: String | None = None
    credential_infos: list[CredentialInfo] = array()


@message
class DescribeUserScramCredentialsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    results: list[DescribeUserScramCredentialsResult] = array()
