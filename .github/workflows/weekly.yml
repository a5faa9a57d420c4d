# Once a week, checks Klamm with the newest versions of all packages, as users of the wheel get them,
# with the long tests, and with Apache Kafka's own tests.
# See "Continuous integration" in CONTRIBUTING.md.
name: weekly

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
          - {target: test-all, python: "3.11"}
          - {target: test-all, python: "3.x"}  # The newest release of Python.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # Tests need the baseline commit.
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
          check-latest: true
      - run: .ci/on-github CONSTRAINTS= ${{ matrix.target }}
      - run: .venv/bin/pip freeze
        if: ${{ !cancelled() }}
      - uses: actions/upload-artifact@v4
        if: always()
        with: {name: "reports-without-constraints-${{ strategy.job-index }}", path: build/reports, if-no-files-found: ignore}

  long-tests:
    strategy:
      fail-fast: false
      matrix:
        tests: [tests/sim, tests/process, --ignore tests/sim --ignore tests/process]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # Tests need the baseline commit.
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - run: .ci/on-github test-long PYTEST_ARGS="${{ matrix.tests }}"
      - uses: actions/upload-artifact@v4
        if: always()
        with: {name: "reports-long-tests-${{ strategy.job-index }}", path: build/reports, if-no-files-found: ignore}

  kafkas-own-tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - run: .ci/on-github client-suites SUITES=kafka
      - uses: actions/upload-artifact@v4
        if: failure()
        with: {name: failures, path: build/client-suites/kafka/failures}
