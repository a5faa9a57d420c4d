"""A node with TLS, SASL and ACLs, configured with Kafka's keys, and the settings of its clients."""

import json
import time
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.node_logs import TracebackCheck
from tests.process.running import free_address
from tests.process.server import Server

USERS = ("admin", "alice", "bob")
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
BACKSLASH = "\\"

REAUTHENTICATE_MS = 2_500
"""For sessions with SCRAM-SHA-512."""

ADMIN = "User:CN=admin,O=Klamm\\, Inc"
"""The subject of a certificate whose user is a super user."""


class SecuredNode(Server):
    """A configured node, with its certificates and its keys for tokens in `directory`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, "node")
        self.directory = directory
        self.sasl, self.sasl_tls, self.mutual, self.quorum = (free_address() for _ in range(4))
        self.traceback_check = TracebackCheck(directory)
        self._authority = Authority.new("tests")
        self.authority = directory / "authority.pem"
        self.authority.write_bytes(self._authority.pem.certificate)
        for name in ("broker", "admin", "alice"):
            self.certify(name, f"CN={name},O=Klamm\\, Inc")
        self._key = rsa.generate_private_key(65_537, 2_048)
        public = {**json.loads(RSAAlgorithm.to_jwk(self._key.public_key())), "kid": "one"}
        (directory / "keys.json").write_text(json.dumps({"keys": [public]}))
        self.configure(self._properties())

    def certify(self, name: str, subject: str) -> None:
        """Create a certificate: NAME.pem has it with its key, NAME.key and NAME.crt have them
        separately. Old files are replaced atomically."""
        made = self._authority.issue(subject, ("127.0.0.1", "localhost"))
        (self.directory / f"{name}.key").write_bytes(made.key)
        (self.directory / f"{name}.crt").write_bytes(made.certificate)
        new = self.directory / f"{name}.new"
        new.write_bytes(made.key + made.certificate)
        new.rename(self.directory / f"{name}.pem")

    def token(self, user: str) -> tuple[str, float]:
        """A token and its expiry time in seconds."""
        expires_s = time.time() + 600
        claims = {"sub": user, "aud": "klamm", "iss": "tests", "exp": int(expires_s)}
        return jwt.encode(claims, self._key, "RS256", headers={"kid": "one"}), expires_s

    def confluent(self, mechanism: str, user: str, **more: Any) -> dict[str, Any]:
        """Settings of confluent-kafka. With the mechanism SSL, the client uses a certificate."""
        trusted = {"ssl.ca.location": str(self.authority), "log_level": 0}
        if mechanism == "SSL":
            own = {
                "ssl.certificate.location": f"{self.directory}/{user}.crt",
                "ssl.key.location": f"{self.directory}/{user}.key",
            }
            address = {"bootstrap.servers": self.mutual, "security.protocol": "SSL"}
            return {**address, **trusted, **own, **more}
        login: dict[str, Any] = {"sasl.username": user, "sasl.password": f"{user}-secret"}
        if mechanism == "OAUTHBEARER":
            login = {"oauth_cb": lambda _: self.token(user)}
        address = {"bootstrap.servers": self.sasl_tls, "security.protocol": "SASL_SSL"}
        return {**address, "sasl.mechanism": mechanism, **trusted, **login, **more}

    def _properties(self) -> str:
        there = self.directory
        users = " ".join(f'user_{user}="{user}-secret"' for user in USERS)
        supers = ";".join(("User:admin", ADMIN, ADMIN.replace("admin", "broker")))
        return f"""process.roles=broker,controller
node.id=1
cluster.id=secured
controller.quorum.voters=1@{self.quorum}
listeners=SASL://{self.sasl},SASLTLS://{self.sasl_tls},MUTUAL://{self.mutual},\\
  CONTROLLER://{self.quorum}
listener.security.protocol.map=SASL:SASL_PLAINTEXT,SASLTLS:SASL_SSL,MUTUAL:SSL,CONTROLLER:SSL
inter.broker.listener.name=MUTUAL
ssl.keystore.location={there}/broker.pem
ssl.truststore.location={there}/authority.pem
listener.name.mutual.ssl.client.auth=required
listener.name.controller.ssl.client.auth=required
sasl.enabled.mechanisms={",".join(MECHANISMS)}
sasl.jaas.config=x.PlainLoginModule required {users};
listener.name.sasltls.scram-sha-512.connections.max.reauth.ms={REAUTHENTICATE_MS}
sasl.oauthbearer.jwks.endpoint.url=file://{there}/keys.json
sasl.oauthbearer.expected.audience=klamm
sasl.oauthbearer.expected.issuer=tests
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users={supers.replace(BACKSLASH, 2 * BACKSLASH)}
offsets.topic.replication.factor=1
group.initial.rebalance.delay.ms=0
"""
