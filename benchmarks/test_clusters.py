"""No benchmark measures nodes that skip fsync by accident."""

import ast
from pathlib import Path


def test_only_the_benchmark_of_the_fixture_has_a_cluster_without_a_directory() -> None:
    skipping = {
        path.name
        for path in Path(__file__).parent.glob("*.py")
        if "from klamm_tools.testing" in (source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call)
        and ast.unparse(node.func) in ("Cluster", "AsyncCluster")
        and "directory" not in (keyword.arg for keyword in node.keywords)
    }
    assert skipping == {"in_tests.py"}
