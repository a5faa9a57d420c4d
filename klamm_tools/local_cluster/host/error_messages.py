"""Rewrites error messages for the author of a test.

Errors from nodes, clients and `LocalCluster` suggest running `klamm` commands or reading log files.
That advice is useless in a test, because those commands cannot find the test's cluster, and its
logs are usually deleted before anyone reads the message.
"""

import re

_REPLACEMENTS = (
    (r"Run `klamm status` to", "Call the cluster's `state()` to"),
    (r"`klamm resume ([\w-]+)`", r'`resume("\1")`'),
    (r"stop it with `klamm down [^`]*`", "stop it first, or choose another `directory`"),
    (r"[;.] [Ii]f [^;.`]*`klamm (quorum|metadata) [^`]*`[^;.\n]*", ""),  # About lost disks.
    (r"; if it requires TLS, pass --command-config FILE", ""),
    (r"\nSee .*\.log\.$", ""),  # The message has the log's last lines.
    (r"(^|(?<=without ))--(controllers|brokers|topics|secure)\b", r"\2"),
    (r"with --dir\b", "with `directory`"),
    (r"--base-port\b", "base_port"),
)


def for_tests(message: str) -> str:
    """Rewrite a message to mention `Cluster`'s methods and arguments instead of commands and
    options."""
    for pattern, replacement in _REPLACEMENTS:
        message = re.sub(pattern, replacement, message)
    return message
