"""Klamm's data format number, and the errors for incompatible data. The number is stored in:

    a data directory         the key `klamm.format` in meta.properties
    a snapshot or a backup   `version` in its header
    a running cluster        the level of the feature `klamm.format`, which nodes must support

Data without the number, or with a later one, is rejected before anything is written to it.
"""

from klamm.common.errors import StartError, UnknownRecordError

FORMAT = 1
"""Covers all of a node's files and records. Raise it when a change writes data that older versions
would mistake for damage, such as batches with a different magic byte. Data of every format from 1
on must still open, unchanged or through a tested migration (decision 28)."""

FORMAT_KEY = "klamm.format"
"""The name of the key in meta.properties, and of the feature."""

UNNUMBERED = 0
"""Stands for a missing format number."""

RECREATE_ADVICE = (
    "delete the data directories of all nodes in the cluster, or choose new directories"
)
"""The advice for a node that is started by hand."""


def describe_mismatch(found: int) -> str:
    """Why data in this format is rejected, phrased to follow the subject of a sentence."""
    number = f"no {FORMAT_KEY}" if found == UNNUMBERED else f"data format {found}"
    return f"has {number}, and this version reads only format {FORMAT}"


class FormatError(StartError):
    """A directory or file has no format number, or a later one. It was left unchanged."""

    def __init__(self, subject: str, found: int, recreate_advice: str) -> None:
        """
        Args:
            subject: What holds the data, phrased as the start of a sentence.
            found: The data's format.
            recreate_advice: How to start without the data, phrased as the end of a sentence.
        """
        self.found = found
        if found == UNNUMBERED:
            super().__init__(
                f"{subject} {describe_mismatch(found)}. It was not changed. To keep its data, run "
                "the version that wrote it, and copy the topics to a new cluster with a Kafka "
                f"client. To start over, {recreate_advice}."
            )
        else:
            super().__init__(
                f"{subject} was written by a later version of Klamm: it {describe_mismatch(found)}"
                ". It was not changed. Run the version that wrote it, or a later one."
            )


class ClusterFormatError(UnknownRecordError):
    """A node is reading metadata that has no format number, or a later one."""

    def __init__(self, found: int) -> None:
        self.found = found
        super().__init__(
            f"the cluster's metadata {describe_mismatch(found)}: run the controllers' version of "
            "Klamm on this node, with a new data directory"
        )
