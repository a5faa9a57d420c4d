"""The certificates that a process uses, and their renewal.

    files ──▶ Certificates ─┬─ server_context   a listener's port
      checked for changes   ├─ client_context   connections to other brokers
                            └─ material         gRPC

All connections with the same `ssl.*` settings share one `Certificates` object, which holds the most
recent valid files. A renewal affects only new connections. If the changed files are invalid, an
error is logged once and the old certificates stay in use.
"""

import asyncio
import ssl
import threading
import time
from pathlib import Path
from weakref import WeakSet

from klamm.common.errors import StartError
from klamm.config.security import TlsConfig
from klamm.security import tls
from klamm.telemetry.logs import logger

_log = logger(__name__)

CHECK_INTERVAL_S = 2.0
"""Seconds between two checks whether files have changed."""

SHARED_MAX = 1_000
"""Limit for the settings whose certificates are kept. A node has one for each listener, but a
process that runs tests may connect to any number of clusters."""

FileVersion = tuple[int, int, int] | None
"""The inode, modification time and size of a file; None if it is missing."""


class Certificates:
    """The last good key and certificates of one `TlsConfig`. Get it from `of`.

    Its synchronous methods read files, so a running node must call them in a thread.
    """

    def __init__(self, config: TlsConfig) -> None:
        """Load the certificates.

        Raises:
            StartError: As `tls.load`.
        """
        self.config = config
        self._file_versions = _file_versions(config)
        self.material = tls.load(config)
        """Replaced by another object at each renewal."""
        self._reload_at_s = self.material.reload_at_s
        self._failure: str | None = None
        """Why the current files could not be loaded, or None if they were."""
        self._client: ssl.SSLContext | None = None
        self._servers: WeakSet[tls.ServerContext] = WeakSet()
        self._lock = threading.Lock()

    def server_context(self) -> tls.ServerContext:
        """Create a context for a port, which follows all renewals.

        Raises:
            StartError.
        """
        with self._lock:
            context = tls.server_context(self.config, self.material)
            self._servers.add(context)
            return context

    def client_context(self) -> ssl.SSLContext:
        """The context for the next connection to a broker.

        Raises:
            StartError.
        """
        with self._lock:
            if self._client is None:
                self._client = tls.client_context(self.config, self.material)
            return self._client

    async def keep_renewing(self) -> None:
        """Check the files periodically, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await asyncio.to_thread(self.renew)

    def renew(self) -> None:
        """Reload the files if they have changed or if the last attempt failed. The cause of a
        failure, such as wrong permissions, may go away without changing their stamps."""
        with self._lock:
            versions = _file_versions(self.config)
            is_same = versions == self._file_versions
            if is_same and self._failure is None and time.time() < self._reload_at_s:
                return
            self._file_versions = versions
            try:
                self._use(tls.load(self.config))
            except StartError as error:
                if not is_same or str(error) != self._failure:
                    _log.error(
                        "failed to load the new certificate; keeping the old one",
                        listener=self.config.listener,
                        reason=str(error),
                    )
                self._failure = str(error)
            else:
                self._failure = None
                _log.info("certificates renewed", listener=self.config.listener)

    def _use(self, material: tls.Material) -> None:
        """Replace all contexts, or none.

        Raises:
            StartError.
        """
        config = self.config
        if material.expires_at_s <= time.time() < self.material.expires_at_s:
            raise StartError(
                f"ssl.keystore of {config.listener}: the certificate or its authority has expired."
            )
        client = None if self._client is None else tls.client_context(config, material)
        servers = {context: tls.server_context(config, material) for context in self._servers}
        for context, newest in servers.items():
            context.newest = newest
        self._client = client
        self.material = material
        self._reload_at_s = material.reload_at_s


_shared: dict[TlsConfig, Certificates] = {}
_shared_lock = threading.Lock()


def of(config: TlsConfig) -> Certificates:
    """Return this process's up-to-date certificates for these settings. This reads files.

    Raises:
        StartError: They have never been loaded, and cannot be; see `tls.load`.
    """
    with _shared_lock:
        certificates = _shared.get(config)
        if certificates is None:
            if len(_shared) >= SHARED_MAX:
                del _shared[next(iter(_shared))]
            certificates = _shared[config] = Certificates(config)
    certificates.renew()
    return certificates


def seconds_to_expiry() -> dict[str, float]:
    """For each listener with a certificate, the time until the certificate or an authority that it
    depends on expires. The value is negative if that has already happened."""
    now_s = time.time()
    return {
        certificates.config.listener: certificates.material.expires_at_s - now_s
        for certificates in tuple(_shared.values())
        if certificates.config.has_identity
    }


def _file_versions(config: TlsConfig) -> list[FileVersion]:
    versions: list[FileVersion] = []
    for name in filter(None, (config.keystore_location, config.truststore_location)):
        try:
            found = Path(name).stat()
            versions.append((found.st_ino, found.st_mtime_ns, found.st_size))
        except OSError:
            versions.append(None)
    return versions
