"""Says what looks protected but is not, in responses and in `klamm status`."""

from collections.abc import Sequence

from klamm.common.formatting import join_names

NAMES_MAX = 6

OPEN_PORT_NOTE = (
    "The brokers use TLS or passwords, but the controllers' port is open: anyone who can reach it "
    "can read and change all metadata. Give its listener TLS, and ssl.client.auth=required."
)


def ignored_acls_note(broker_ids: Sequence[int]) -> str:
    """A warning about these brokers; empty if there are none."""
    if not broker_ids:
        return ""
    names = join_names([f"broker-{broker_id}" for broker_id in broker_ids], at_most=NAMES_MAX)
    return f"ACLs have no effect on {names}. Set authorizer.class.name on every node."
