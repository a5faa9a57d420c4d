"""Klamm's data format number, and the errors for incompatible data. The number is stored in:

    a data directory         the key `klamm.format` in meta.properties
    a snapshot or a backup   `version` in its header
    a running cluster        the level of the feature `klamm.format`, which nodes must support

Data written before the number was introduced has format 0. There is no conversion between formats,
so incompatible data is rejected before anything is written to it.
"""

from klamm.common.errors import StartError, UnknownRecordError

FORMAT = 1
"""Covers all of a node's files and records. Raise it when a change makes older data unreadable, or
writes data that older versions would mistake for damage, such as batches with a different magic
byte."""

FORMAT_KEY = "klamm.format"
"""The name of the key in meta.properties, and of the feature."""

UNNUMBERED = 0
"""The format of data that has no format number."""

RECREATE_ADVICE = (
    "delete the data directories of all nodes in the cluster, or choose new directories"
)
"""The advice for a node that is started by hand."""


class FormatError(StartError):
    """A directory or file is in a format other than FORMAT. It was left unchanged."""

    def __init__(self, subject: str, found: int, recreate_advice: str) -> None:
        """
        Args:
            subject: What holds the data, phrased as the start of a sentence.
            found: The data's format.
            recreate_advice: How to start without the older data, phrased as the end of a sentence.
        """
        self.found = found
        formats = f"it has data format {found}, and this version reads only format {FORMAT}"
        if found > FORMAT:
            super().__init__(
                f"{subject} was written by a later version of Klamm: {formats}. It was not "
                "changed. Run the version that wrote it, or a later one."
            )
        else:
            super().__init__(
                f"{subject} was written by an earlier version of Klamm: {formats}. It was not "
                "changed, and cannot be converted. To keep its data, run the version that wrote "
                "it, and copy the topics to a new cluster with a Kafka client. To start over, "
                f"{recreate_advice}."
            )


class ClusterFormatError(UnknownRecordError):
    """A node is reading a metadata log or snapshot in a format other than FORMAT."""

    def __init__(self, found: int) -> None:
        self.found = found
        super().__init__(
            f"the cluster's metadata has data format {found}, and this version reads only format "
            f"{FORMAT}: run the controllers' version of Klamm on this node, with a new data "
            "directory, or create a new cluster with this version"
        )
