"""Generates the reference pages in docs/reference from the code. Run it with `make docs`.

Each module's `reference_markdown` returns the page of the same name, and `chart` generates the Helm
chart's values schema. The package lives outside `docs`, because that whole directory is installed
with Klamm.
"""
