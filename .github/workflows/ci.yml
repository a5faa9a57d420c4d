# Checks each pull request and each push to main: see "Continuous integration" in CONTRIBUTING.md.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  list-stages:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "stages=$(.ci/run --stages)" >> "$GITHUB_OUTPUT"

  stage:
    needs: list-stages
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list-stages.outputs.stages) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # Tests need the baseline commit.
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - run: .ci/on-github ${{ matrix.stage }}
      - uses: actions/upload-artifact@v4
        if: always()
        with: {name: "reports-${{ matrix.stage }}", path: build/reports, if-no-files-found: ignore}

  # One check for all stages, so that the repository's settings need not list them.
  # It also runs if a stage has failed, because GitHub counts a skipped check as passed.
  oldest-python:
    needs: stage
    if: always()
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - run: test "${{ needs.stage.result }}" = success

  newest-python:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # Tests need the baseline commit.
      - uses: actions/setup-python@v5
        with: {python-version: "3.15"}
      - run: .ci/on-github test-all
      - uses: actions/upload-artifact@v4
        if: always()
        with: {name: "reports-newest-python", path: build/reports, if-no-files-found: ignore}

  # The tests of file permissions cannot run as root.
  without-root:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # Tests need the baseline commit.
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - run: make test PYTEST_ARGS="-m may_skip tests/unit"
      - uses: actions/upload-artifact@v4
        if: always()
        with: {name: "reports-without-root", path: build/reports, if-no-files-found: ignore}

  # Klamm has never run on these, so they do not block a merge. See docs/reference/platforms.md.
  untested-platforms:
    continue-on-error: true
    strategy:
      fail-fast: false
      matrix:
        include:
          - {os: macos-latest, python: "3.11"}
          - {os: macos-latest, python: "3.15"}
          - {os: ubuntu-24.04-arm, python: "3.11"}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # Tests need the baseline commit.
      - uses: actions/setup-python@v5
        with: {python-version: "${{ matrix.python }}"}
      - run: make test-all
      - uses: actions/upload-artifact@v4
        if: always()
        with: {name: "reports-${{ matrix.os }}-${{ matrix.python }}", path: build/reports, if-no-files-found: ignore}
