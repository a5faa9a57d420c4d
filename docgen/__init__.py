"""Generates the pages of docs/reference that come from the code: `make docs`.

Each module's `reference_markdown` returns the page with its name, and `chart` makes the schema
of the Helm chart's values. This package is not in `docs`, because all of that directory is
installed with Klamm.
"""
