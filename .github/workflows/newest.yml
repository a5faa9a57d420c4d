# Once a week, checks Klamm with the newest versions of all packages, as users of the wheel get them,
# and with Apache Kafka's own tests.
# See "Dependencies" in CONTRIBUTING.md.
name: newest

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  without-constraints:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: lint, python: "3.11"}
          - {target: test, python: "3.11"}
          - {target: test, python: "3.x"}  # The newest release of Python.
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # A test compares the golden protos with the baseline commit.
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
          check-latest: true
      - run: make CONSTRAINTS= dev
      - run: .venv/bin/pip freeze
      - name: Download Kafka's jars, for the test that compares the protocol with its schemas
        if: matrix.target == 'test'
        run: make kafka-jars
      - run: make CONSTRAINTS= ${{ matrix.target }}

  kafkas-own-tests:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - uses: actions/setup-java@v4
        with: {distribution: temurin, java-version: "17"}
      - run: make client-suites SUITES=kafka
      - uses: actions/upload-artifact@v4
        if: failure()
        with: {name: failures, path: build/client-suites/kafka/failures}
