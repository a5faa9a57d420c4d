"""Tells clusters apart, even if they have the same cluster id.

A cluster id is configured, so all containers of one image may share it. The *cluster uid* is
random: the first leader writes it to the metadata log. See docs/decisions/070-cluster-identity.md.
"""

from typing import NamedTuple, Self
from urllib.parse import quote, unquote

from klamm.common.errors import WrongClusterError

HEADER = "klamm-cluster"
"""The gRPC request header with which a caller names the cluster that it means."""


class Identity(NamedTuple):
    """The ids of a cluster. Each is empty if it is unknown."""

    cluster_id: str = ""
    cluster_uid: str = ""

    def matches(self, other: "Identity") -> bool:
        """Whether the two may be the same cluster, because they agree on every id that both
        know."""
        pairs = zip(self, other, strict=True)
        return all(own == theirs for own, theirs in pairs if own and theirs)

    def completed_by(self, other: "Identity") -> "Identity":
        """This identity, with the ids of `other` in place of the unknown ones."""
        return Identity(self.cluster_id or other.cluster_id, self.cluster_uid or other.cluster_uid)

    def to_header(self) -> str:
        """The value of HEADER: `CLUSTER_ID/CLUSTER_UID`, percent-encoded."""
        return "/".join(quote(part, safe="") for part in self)

    @classmethod
    def from_header(cls, value: str) -> Self:
        cluster_id, _, cluster_uid = value.partition("/")
        return cls(unquote(cluster_id), unquote(cluster_uid))

    def __str__(self) -> str:
        uid = f" (uid {self.cluster_uid})" if self.cluster_uid else ""
        return f"cluster {self.cluster_id}{uid}"


ANY_CLUSTER = Identity()
"""Nothing is known yet, so every cluster matches."""


class IdentityMismatchError(WrongClusterError):
    """A controller rejected a call because its HEADER names a cluster other than `actual`."""

    def __init__(self, actual: Identity) -> None:
        super().__init__(f"the call is meant for another cluster; this is {actual}")
        self.actual = actual
