"""The entry point of deploy/secure.yml. It creates the credentials, and starts the usual one.

/etc/klamm               a volume that all containers of the cluster share
  security/              the authority and the certificates, as for `klamm up --secure`
  password               the administrator's
  client/                what a client needs, wherever it runs: users copy this to the host
"""

import fcntl
import os
import secrets
import socket
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from klamm.common.errors import KlammError
from klamm.common.private_files import replace_file
from klamm_tools.local_cluster.processes import credentials

DIRECTORY = Path("/etc/klamm")
ENTRY_POINT = ("sh", "/opt/klamm/share/entrypoint.sh")

ADMIN = "admin"

ON_THE_HOST = "credentials"
"""The name of the copy of `client`. librdkafka's files cannot contain certificates, only paths."""

_LOGIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule required"


def prepare(directory: Path, node: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Create whatever credentials are missing, and renew this node's certificate. Returns the
    container's environment with the settings that use them.

    Raises:
        StartError: A file cannot be written, or is damaged.
    """
    hosts = (node, environment.get("KLAMM_ADVERTISED_HOST") or "localhost")
    with credentials.writing(directory), (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # At the first start, all containers get here at once.
        is_node = "KAFKA_NODE_ID" in environment
        credentials.issue_certificates(directory, (node,) if is_node else (), hosts)
        if not (directory / "password").exists():
            replace_file(directory / "password", secrets.token_hex())
        password = (directory / "password").read_text()
        _write_client_files(directory, password)
    keys = credentials.node_keys(directory, node) | {
        "super.users": f"{credentials.SUPER_USERS};User:{ADMIN}",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
        "sasl.jaas.config": f'{_LOGIN_MODULE} user_{ADMIN}="{password}";',
    }
    variables = {f"KAFKA_{key.upper().replace('.', '_')}": text for key, text in keys.items()}
    return {**variables, **environment}


def _write_client_files(directory: Path, password: str) -> None:
    """Brokers ask for the password, and controllers for the certificate."""
    client = directory / "client"
    client.mkdir(mode=0o700, exist_ok=True)
    authority = credentials.authority_file(directory).read_text()
    admin = credentials.admin_file(directory).read_text()
    replace_file(client / "authority.pem", authority)
    replace_file(client / "admin.pem", admin)
    certificate_at = admin.index("-----BEGIN CERTIFICATE")
    java_settings = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "PLAIN",
        "sasl.jaas.config": f'{_LOGIN_MODULE} username="{ADMIN}" password="{password}";',
        "ssl.truststore.type": "PEM",
        "ssl.truststore.certificates": authority,
        "ssl.keystore.type": "PEM",
        "ssl.keystore.key": admin[:certificate_at],
        "ssl.keystore.certificate.chain": admin[certificate_at:],
    }
    credentials.write_properties(client / credentials.CLIENT_NAME, java_settings)
    librdkafka_settings = {
        "security.protocol": "sasl_ssl",
        "sasl.mechanism": "PLAIN",
        "sasl.username": ADMIN,
        "sasl.password": password,
        "ssl.ca.location": f"{ON_THE_HOST}/authority.pem",
    }
    credentials.write_properties(client / credentials.LIBRDKAFKA_NAME, librdkafka_settings)


def main(arguments: Sequence[str]) -> None:
    try:
        environment = prepare(DIRECTORY, socket.gethostname(), os.environ)
    except KlammError as error:
        sys.exit(f"klamm: {error}")
    os.execvpe(ENTRY_POINT[0], (*ENTRY_POINT, *arguments), environment)  # noqa: S606


if __name__ == "__main__":
    main(sys.argv[1:])
