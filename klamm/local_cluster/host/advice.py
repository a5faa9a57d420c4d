"""Rewrites error messages for the author of a test.

Nodes, clients and `LocalCluster` word their advice for the command line. But `klamm` commands do
not find a test's cluster, and its logs are usually deleted by the time that the message is read.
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
    """The message with methods and arguments of `Cluster` instead of commands and options."""
    for pattern, replacement in _REPLACEMENTS:
        message = re.sub(pattern, replacement, message)
    return message
