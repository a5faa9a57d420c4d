"""Each block in the docs is run by tests/process/tools/test_doc_pages.py, or says why not."""

import subprocess
from pathlib import Path

import pytest

from tests.deadline import DEADLINE_S
from tests.process.doc_pages import PAGES, ROOT, blocks, missing, script, split_at_docker


def test_each_block_is_run_or_says_why_not() -> None:
    assert [
        f"{page.relative_to(ROOT)}:{block.line}: {mistake}"
        for page in PAGES
        for block in blocks(page.read_text())
        if (mistake := block.mistake())
    ] == []


@pytest.mark.parametrize(
    ("page", "mistake"),
    [
        ("```\nklamm up\n```", ""),
        ("<!-- not run: it needs Java -->\n```java\nclass A {}\n```", ""),
        ("<!-- not run: -->\n```java\nclass A {}\n```", "there is no comment 'not run:'"),
        ("<!-- not rum: it is fun -->\n```\nrm\n```", "there is no comment 'not rum: it is fun'"),
        ("```yaml\nkey: 1\n```", "yaml is no file and does not run, and no comment says why"),
        ("```yaml\n# a.yaml\nkey: 1\n```", ""),
    ],
)
def test_what_is_wrong_with_a_block(page: str, mistake: str) -> None:
    (block,) = blocks(page)
    assert block.mistake() == mistake


def test_a_page_becomes_a_script() -> None:
    page = """
<!-- run: cd a -->
```python
# b.py
C = 1
```
1. List:

   <!-- in another terminal -->
   ```
   klamm up
   ```
```text
No command.
```
"""
    assert (
        script(page)
        == """\
# line 2
cd a

# line 3
mkdir -p $(dirname b.py)
cat >> b.py <<'END OF BLOCK'
# b.py
C = 1
END OF BLOCK

# line 10
{ klamm up
} > $HERE/terminal-10.txt 2>&1 || echo line 10 >> $HERE/failed &

test ! -e $HERE/failed
"""
    )


@pytest.mark.parametrize(
    ("condition", "status", "output"),
    [
        ("echo try; ((++TRIES == 2))", 0, "try\ntry\n"),
        ("touch $HERE/failed; false", 1, ""),
        # Assigning to SECONDS advances bash's clock.
        ("SECONDS=$((SECONDS + 3600)); false", 1, "Gave up after 300 s.\n"),
    ],
    ids=["success", "background failure", "deadline"],
)
def test_what_ends_a_wait(condition: str, status: int, output: str, tmp_path: Path) -> None:
    command = ["bash", "-ec", script(f"<!-- run: HERE=. -->\n<!-- until: {condition} -->")]
    result = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert (result.returncode, result.stdout) == (status, output)


def test_docker_is_needed_until_the_end_of_the_section() -> None:
    section = "<!-- needs Docker -->\n```\n# a comment\ntwo\n```\n### C\n```\nthree\n```\n"
    parts = split_at_docker(f"# A\n```\none\n```\n## B\n{section}## D\n```\nfour\n```\n")
    assert [[(block.line, block.code) for block in blocks(part)] for part in parts] == [
        [(2, "one\n"), (16, "four\n")],
        [(7, "# a comment\ntwo\n"), (12, "three\n")],
    ]


def test_only_numbers_that_count_something_must_be_the_same() -> None:
    shown = "controller-2 leads epoch 1\n…\norders  0  1,2,3\n600 acknowledged, 0 failed.\n"
    printed = "controller-3 leads epoch 4\nmore\norders  2    3,2,1\n{} acknowledged, 0 failed.\n"
    assert missing(shown, printed.format(600)) == []
    assert missing(shown, printed.format(599)) == ["600 acknowledged, 0 failed."]
    assert missing("600\n", "599\n") == ["600"]
