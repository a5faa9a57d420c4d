"""Writes all generated pages, and the schema of the Helm chart."""

from pathlib import Path

from docgen import chart, client, command_line, http, kafka_commands, metrics, testing
from klamm.config import reference as configuration

REFERENCE = Path(__file__).parents[1] / "docs" / "reference"

PAGES = {
    "client.md": client.reference_markdown,
    "command-line.md": command_line.reference_markdown,
    "configuration.md": configuration.reference_markdown,
    "http.md": http.reference_markdown,
    "kafka-commands.md": kafka_commands.reference_markdown,
    "metrics.md": metrics.reference_markdown,
    "testing.md": testing.reference_markdown,
    "../../deploy/helm/klamm/values.schema.json": chart.values_schema,
}

if __name__ == "__main__":
    for name, markdown in PAGES.items():
        (REFERENCE / name).write_text(markdown())
