"""Prints tables and errors as Kafka's tools do."""

from collections.abc import Iterable, Mapping, Sequence

from klamm_tools.terminal import printable, printable_lines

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
    texts = [columns, *([printable(str(cell)) for cell in row] for row in rows)]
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
    texts = [
        titles,
        *(["-" if cell is None else printable(str(cell)) for cell in row] for row in rows),
    ]
    column_widths = [
        max(widths.get(title, WIDTH), *(len(row[index]) for row in texts))
        for index, title in enumerate(titles)
    ]
    say()
    for row in texts:
        cells = (f"{cell:{width}}" for cell, width in zip(row, column_widths, strict=True))
        say(" ".join(cells).rstrip())


def print_error(text: str) -> None:
    """To standard output, after an empty line."""
    say("", f"Error: {text}", sep="\n")


def say(*values: object, sep: str = " ", end: str = "\n", flush: bool = False) -> None:
    """As `print`, but a value can neither begin a new line nor control the terminal. Tabs stay."""
    texts = (printable_lines(str(value).replace("\n", r"\n")) for value in values)
    print(*texts, sep=sep, end=end, flush=flush)  # noqa: T201 - escaped


def say_lines(text: str) -> None:
    """Print several lines. Any names in them must be `printable` already."""
    say(*text.split("\n"), sep="\n")
