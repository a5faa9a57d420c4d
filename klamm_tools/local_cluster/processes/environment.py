"""Filters the environment variables that a local cluster's own processes inherit.

The variables in a user's shell or test are meant for the user's program, but Python and Klamm's
dependencies read some of them too. They could crash a node, slow it down, or make it write to the
program's files. A broker in a container would not see them either.
"""

import os
from contextlib import suppress

_LIBRARY_VARIABLES = (
    "PROMETHEUS_",  # With PROMETHEUS_MULTIPROC_DIR, the program would report the nodes' metrics.
    "prometheus_",
    "GRPC_",  # Such as a resolver, cipher suites, or a proxy.
    "PROTOCOL_BUFFERS_",  # The implementation in pure Python is much slower.
    "CRC32C_",  # Can forbid the only implementation that works on this processor.
    "SSLKEYLOGFILE",
    "COVERAGE_",  # coverage.py and pytest-cov would trace the nodes, and add them to the report.
    "COV_CORE_",
    "FAKETIME",  # libfaketime.
)
_PYTHON_VARIABLES = (
    "PYTHONOPTIMIZE",  # Nodes require assertions.
    "PYTHONWARNINGS",
    "PYTHONDEVMODE",
    "PYTHONASYNCIODEBUG",
    "PYTHONTRACEMALLOC",
    "PYTHONINSPECT",  # A process would read commands from its standard input instead of exiting.
)
_NODE_VARIABLES = ("KAFKA_", "KLAMM_")
"""Each of these tuples lists name prefixes."""

_TRACING_AGENTS = (
    "/opentelemetry/instrumentation/auto_instrumentation",
    "/ddtrace/bootstrap",
    "/newrelic/bootstrap",
)
"""The suffixes of the directories that tracing agents add to PYTHONPATH. Each contains a
sitecustomize.py that patches gRPC."""


def helper_environment() -> dict[str, str]:
    """This process's environment, without the variables that change Python or Klamm's libraries.
    GRPC_VERBOSITY is kept: it only adds lines to a log, and people set it to debug TLS."""
    kept = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(_LIBRARY_VARIABLES + _PYTHON_VARIABLES)
    }
    if paths := kept.get("PYTHONPATH"):  # The processes have other working directories.
        with suppress(FileNotFoundError):
            absolute = map(os.path.abspath, paths.split(os.pathsep))
            kept["PYTHONPATH"] = os.pathsep.join(
                path for path in absolute if not path.endswith(_TRACING_AGENTS)
            )
    return {**kept, "GRPC_VERBOSITY": os.environ.get("GRPC_VERBOSITY", "NONE")}


def node_environment() -> dict[str, str]:
    """Like `helper_environment`, but also without the variables that change a node's
    configuration."""
    return {
        name: value
        for name, value in helper_environment().items()
        if not name.startswith(_NODE_VARIABLES) and name != "CLUSTER_ID"
    }
