"""Prints tables and errors as Kafka's tools do."""

from collections.abc import Iterable, Mapping, Sequence

WIDTH = 15
"""The minimal width of most columns of `print_rows`."""

_WIDTHS = {
    "PARTITION": 10,
    "STATE": 20,
    "ASSIGNMENT-STRATEGY": 20,
    "CURRENT-ASSIGNMENT": 20,
    "TARGET-ASSIGNMENT": 20,
    "COORDINATOR (ID)": 25,
    "TARGET-ASSIGNMENT-EPOCH": 25,
}
"""The widths of the other columns of `kafka-consumer-groups`."""


def table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Format a table as Kafka's newer tools do, with cells of equal width that each end in a
    tab."""
    texts = [columns, *([str(cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*texts, strict=True)]
    return "\n".join(
        "".join(f"{cell:{width}}\t" for cell, width in zip(row, widths, strict=True))
        for row in texts
    )


def print_rows(
    titles: Sequence[str],
    rows: Iterable[Sequence[object]],
    widths: Mapping[str, int] = _WIDTHS,
) -> None:
    """Print a table as Kafka's older tools do, with "-" for None, and an empty line before it.

    `widths` gives the minimum width of some columns. The others have WIDTH.
    """
    texts = [titles, *(["-" if cell is None else str(cell) for cell in row] for row in rows)]
    column_widths = [
        max(widths.get(title, WIDTH), *(len(row[index]) for row in texts))
        for index, title in enumerate(titles)
    ]
    for row in texts:
        cells = (f"{cell:{width}}" for cell, width in zip(row, column_widths, strict=True))
        print(f"\n{' '.join(cells).rstrip()}", end="")
    print()


def print_error(text: str) -> None:
    """To standard output, after an empty line."""
    print(f"\nError: {text}")
