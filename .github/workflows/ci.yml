# Checks each push and each pull request: see "Test" in CONTRIBUTING.md.
name: ci

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  lint:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: {python-version: "3.11", cache: pip, cache-dependency-path: constraints.txt}
      - run: make lint

  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, ubuntu-24.04-arm]
        python: ["3.11", "3.15"]  # The oldest and the newest that Klamm supports.
        tests: [tests/unit, tests/process, --ignore tests/unit --ignore tests/process]
        exclude:
          - {os: ubuntu-24.04-arm, python: "3.15"}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # A test compares the golden protos with the baseline commit.
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: constraints.txt
      - run: make test PYTEST_ARGS="${{ matrix.tests }}"
      - run: make test-slow PYTEST_ARGS="${{ matrix.tests }}"
        if: ${{ !cancelled() }}

  compose:
    name: the README's steps with Docker Compose
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: {python-version: "3.11", cache: pip, cache-dependency-path: constraints.txt}
      - run: make dev
      - run: GOBIN="$PWD/.venv/bin" go install github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3
      - name: Allow the test's namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the steps. The test skips itself if a tool is missing, which counts as a failure here
        shell: bash
        run: |
          source .venv/bin/activate
          pytest -q "tests/docker/test_pages.py::test_a_page_works_as_written[README.md]" | tee report.txt
          grep -q "^1 passed" report.txt
