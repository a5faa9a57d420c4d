"""Everything that the documentation shows works as written: doc_pages.py says how a page is run.

To run one page: pytest tests/process/tools/test_doc_pages.py -k tutorial-pytest
With COMMANDS=DIR, the page uses the commands in this directory, and not those of the tests.
"""

from pathlib import Path

import pytest

from tests.process.doc_pages import WITH_PORTS, check_page, pages

pytestmark = [pytest.mark.process, pytest.mark.system]


@pytest.mark.parametrize("text", list(pages(with_docker=False)))
def test_a_page_works_as_written(text: str, tmp_path: Path) -> None:
    check_page(text, tmp_path, WITH_PORTS)
