"""Keeps a client from switching clusters, by tracking which cluster responds at each address.

An application learns the cluster's identity from its bootstrap addresses, and never switches
clusters. Its calls avoid an address that leads to another cluster, and raise WrongClusterError

- immediately, if every address leads to another cluster;
- at the deadline, if a bootstrap address leads to another cluster and the client's own cluster does
  not respond anywhere;
- before the first change is sent, if the bootstrap addresses lead to different clusters.

A node already knows its cluster, so it only avoids such addresses.
See docs/decisions/070-cluster-identity.md.
"""

from collections.abc import Collection
from enum import Enum, auto

from klamm.common.errors import (
    WrongClusterError,
)
from klamm.common.identity import HEADER, Identity


class _Binding(Enum):
    TENTATIVE = auto()
    """The bootstrap addresses have not been compared yet, so the user may mean another cluster."""
    SETTLED = auto()
    ABANDONED = auto()
    """A new client has replaced this one, and all responses are rejected."""


class _Absence(Enum):
    """Why the client's cluster was not found at an address."""

    NO_RESPONSE = auto()
    OTHER_CLUSTER = auto()


class ClusterGuard:
    """The identity of a client's cluster, and the addresses where that cluster is missing."""

    def __init__(self, expected: Identity, bootstrap_addresses: Collection[str]) -> None:
        """
        Args:
            expected: What is already known about the cluster.
            bootstrap_addresses: The addresses that define which cluster is meant. The first one
                that matches `expected` supplies the rest of the identity. Empty for a node.
        """
        self.identity = expected
        self._expected = expected
        self._bootstrap_addresses = frozenset(bootstrap_addresses)
        is_ambiguous = len(bootstrap_addresses) > 1 and not expected.cluster_uid
        self._binding = _Binding.TENTATIVE if is_ambiguous else _Binding.SETTLED
        self._absences: dict[str, _Absence] = {}
        self._alternatives: dict[str, Identity] = {}
        """The other clusters that the user may have meant, keyed by the address at which each
        responded."""

    @property
    def is_tentative(self) -> bool:
        """Whether the bootstrap addresses still have to be compared; see `settle`."""
        return self._binding is _Binding.TENTATIVE

    @property
    def is_abandoned(self) -> bool:
        return self._binding is _Binding.ABANDONED

    @property
    def is_replaced(self) -> bool:
        """Whether another cluster responds at one of the bootstrap addresses, while ours responds
        at none."""
        return self.is_absent_from(self._bootstrap_addresses) and any(
            map(self._is_foreign, self._bootstrap_addresses)
        )

    def is_absent_from(self, addresses: Collection[str]) -> bool:
        """Whether each of these addresses is unresponsive or leads to another cluster."""
        return all(address in self._absences for address in addresses)

    def is_replaced_at(self, addresses: Collection[str]) -> bool:
        """Whether the cluster is replaced, and all these addresses lead to other clusters."""
        return self.is_replaced and all(map(self._is_foreign, addresses))

    def headers(self) -> tuple[tuple[str, str], ...]:
        """The request headers that make any other cluster reject a call."""
        return ((HEADER, self.identity.to_header()),)

    def on_own_cluster(self, address: str, identity: Identity) -> None:
        """Record a response whose `identity` matches the client's."""
        self._absences.pop(address, None)
        self._alternatives.pop(address, None)
        if address in self._bootstrap_addresses:
            self.identity = self.identity.completed_by(identity)

    def on_other_cluster(self, address: str, identity: Identity) -> None:
        """Record a response whose `identity` contradicts the client's."""
        if not self._is_foreign(address):
            # Forget the unresponsive addresses: a controller that was down may be back by now.
            foreign = [*filter(self._is_foreign, self._absences), address]
            self._absences = dict.fromkeys(foreign, _Absence.OTHER_CLUSTER)
        if address in self._bootstrap_addresses and self._expected.matches(identity):
            self._alternatives[address] = identity

    def on_call_failed(self, address: str) -> None:
        """Record a failed call. It does not prove that the cluster is absent, because calls also
        fail at a controller that only lacks a majority."""
        if self._is_foreign(address):
            self._absences[address] = _Absence.NO_RESPONSE

    def on_probe_failed(self, address: str) -> None:
        """Record a failed FindController request, which any running controller would answer."""
        self._absences.setdefault(address, _Absence.NO_RESPONSE)

    def settle(self) -> None:
        """Commit to the current identity, after every address has had a chance to respond.

        Raises:
            WrongClusterError: The bootstrap addresses lead to different clusters.
        """
        if self._alternatives:
            address, other = min(self._alternatives.items())
            raise WrongClusterError(
                f"the given addresses lead to different clusters: {address} belongs to {other}, "
                f"and another one to {self.identity}. Reconnect using the addresses of a single "
                "cluster"
            )
        if self.is_tentative:
            self._binding = _Binding.SETTLED

    def abandon(self) -> None:
        """Give up on the cluster for good."""
        self._binding = _Binding.ABANDONED

    def _is_foreign(self, address: str) -> bool:
        return self._absences.get(address) is _Absence.OTHER_CLUSTER
