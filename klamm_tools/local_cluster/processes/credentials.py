"""Creates the certificates of a local cluster with TLS, and the settings of its clients."""

import ssl
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from klamm.common.errors import StartError
from klamm.common.private_files import replace_file
from klamm.common.text_files import read_text
from klamm.config.client import client_security
from klamm.config.security import PLAIN_TEXT, LinkSecurity
from klamm_tools.local_cluster.processes.certificate_authority import Authority, Certificate

CLIENT_NAME = "client.properties"
LIBRDKAFKA_NAME = "librdkafka.properties"

ADMIN = "CN=admin"
NODE = "CN=node"
"""The certificates' subjects. All nodes share one, so that nodes can be added later."""

SUPER_USERS = f"User:{ADMIN};User:{NODE}"

HOSTS = ("localhost", "127.0.0.1", "::1")
"""The names and addresses in the nodes' certificates."""

_DIRECTORY = "security"


def node_keys(directory: Path, node: str) -> dict[str, str]:
    """The part of a node's configuration that sets up ACLs and TLS for all ports. All but the HTTP
    port require client certificates.

    Args:
        directory: The cluster's directory.
        node: The node's name.
    """
    return {
        "listener.security.protocol.map": "CONTROLLER:SSL,SSL:SSL",
        "security.inter.broker.protocol": "SSL",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(directory / _DIRECTORY / f"{node}.pem"),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(authority_file(directory)),
        "ssl.client.auth": "required",
        "klamm.http.tls": "true",
        "listener.name.http.ssl.client.auth": "none",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": SUPER_USERS,
    }


def authority_file(directory: Path) -> Path:
    """The certificate of the authority that has signed all certificates of the cluster."""
    return directory / _DIRECTORY / "authority.pem"


def admin_file(directory: Path) -> Path:
    """The administrator's key and certificate."""
    return directory / _DIRECTORY / "admin.pem"


def tls_without_identity(directory: Path) -> ssl.SSLContext:
    """TLS for connections to a node without a client certificate."""
    return ssl.create_default_context(cafile=authority_file(directory))


def client_security_in(directory: Path) -> LinkSecurity:
    """The settings with which clients connect to the cluster in this directory; plain text if it
    has no TLS.

    Raises:
        StartError: The file is damaged.
    """
    path = directory / CLIENT_NAME
    return read_client_security(path) if path.exists() else PLAIN_TEXT


def read_client_security(path: Path) -> LinkSecurity:
    """Read a file for --command-config.

    Raises:
        StartError.
    """
    try:
        return client_security(str(path), read_text(path))
    except OSError as error:
        raise StartError(f"Cannot read {path}: {error.strerror}.") from error


def client_settings(directory: Path, bootstrap_servers: str) -> Mapping[str, str]:
    """Settings for librdkafka, with the administrator's certificate if the cluster has TLS."""
    if not authority_file(directory).exists():
        return {"bootstrap.servers": bootstrap_servers}
    return tls_client_settings(directory, bootstrap_servers)


def tls_client_settings(directory: Path, bootstrap_servers: str) -> dict[str, str]:
    """`client_settings` for a cluster that has TLS. Reads no file."""
    admin = str(admin_file(directory))
    return {
        "bootstrap.servers": bootstrap_servers,
        "security.protocol": "ssl",
        "ssl.ca.location": str(authority_file(directory)),
        "ssl.certificate.location": admin,
        "ssl.key.location": admin,
    }


def write(directory: Path, nodes: tuple[str, ...], bootstrap_servers: str) -> None:
    """Create certificates for these nodes and for clients.

    Raises:
        StartError: A file cannot be written.
    """
    with writing(directory):
        issue_certificates(directory, nodes)
        admin = str(admin_file(directory))
        java_settings = {
            "bootstrap.servers": bootstrap_servers,
            "security.protocol": "SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(authority_file(directory)),
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": admin,
        }
        write_properties(directory / CLIENT_NAME, java_settings)
        write_properties(directory / LIBRDKAFKA_NAME, client_settings(directory, bootstrap_servers))


def issue_certificates(directory: Path, nodes: tuple[str, ...], hosts: Iterable[str] = ()) -> None:
    """Create new certificates for these nodes, which are also known as `hosts`, and for the
    administrator. Call this within `writing`."""
    security_dir = directory / _DIRECTORY
    security_dir.mkdir(mode=0o700, exist_ok=True)
    authority = _authority(security_dir)
    _write_store(admin_file(directory), authority.issue(ADMIN))
    for node in nodes:
        _write_store(security_dir / f"{node}.pem", authority.issue(NODE, (*HOSTS, *hosts)))


@contextmanager
def writing(directory: Path) -> Iterator[None]:
    """Turn the errors of a block that writes credentials into StartError."""
    security_dir = directory / _DIRECTORY
    try:
        yield
    except OSError as error:
        raise StartError(f"Cannot write {error.filename}: {error.strerror}.") from error
    except ValueError as error:
        raise StartError(
            f"{security_dir} is damaged: {error}. If you delete it, the cluster will create a new "
            "certificate authority, which all clients must then trust."
        ) from error


def _authority(security_dir: Path) -> Authority:
    """The authority from an earlier start, or a new one."""
    key = security_dir / "authority.key"
    certificate = security_dir / "authority.pem"
    if key.exists():
        return Authority.load(Certificate(key.read_bytes(), certificate.read_bytes()))
    authority = Authority.new("klamm up")
    replace_file(certificate, authority.pem.certificate)
    replace_file(
        key, authority.pem.key
    )  # Written last: the authority is complete if its key exists.
    return authority


def _write_store(path: Path, issued: Certificate) -> None:
    replace_file(path, issued.key + issued.certificate)


def write_properties(path: Path, keys: Mapping[str, str]) -> None:
    """Write a client's settings, for their owner only."""
    head = "# Client settings for this cluster's administrator. Overwritten at each start.\n"
    escapes = str.maketrans({"\\": r"\\", "\n": r"\n"})
    lines = (f"{key}={value.translate(escapes)}\n" for key, value in keys.items())
    replace_file(path, (head + "".join(lines)).encode())
