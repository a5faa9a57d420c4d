"""The config keys that a restore or a quorum recovery leaves behind; see `klamm.metadata.pause`."""

from klamm.config.keys import KeyFactory, KeyTable, Scope, table

EXPIRY_PAUSED = "klamm.expiry.paused"
CONFIRMED_CONFIGS = "klamm.confirmed.configs"

RESUME_COMMAND = (
    "kafka-configs --bootstrap-server HOST:PORT --alter --broker-defaults "
    f"--delete-config {EXPIRY_PAUSED}"
)

PAUSE_NOTE = (
    "Retention, compaction and the expiry of committed offsets are paused, because the metadata "
    "was restored or recovered, and may have outdated topic configs. Check those, and then run "
    f"`{RESUME_COMMAND}`."
)

_restore = KeyFactory(Scope.BROKER)

RESTORE_KEYS: KeyTable = table(
    _restore.flag(
        EXPIRY_PAUSED,
        False,
        "Whether records and committed offsets are kept, whatever the restored configs say.",
    ),
    _restore.members(
        CONFIRMED_CONFIGS,
        None,
        "The keys of a topic that were set during that pause, and so apply anyway.",
    ),
)
"""The controllers set these, and requests can only delete them."""
