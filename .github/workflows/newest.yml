# Once a week, checks Klamm with the newest versions of all packages, as users of the wheel get them,
# with the long tests, and with Apache Kafka's own tests.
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
          - {target: test-all, python: "3.11"}
          - {target: test-all, python: "3.x"}  # The newest release of Python.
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
        if: matrix.target == 'test-all'
        run: make kafka-jars
      - run: make CONSTRAINTS= ${{ matrix.target }}

  long-tests:
    strategy:
      fail-fast: false
      matrix:
        tests: [tests/sim, tests/process, --ignore tests/sim --ignore tests/process]
    runs-on: ubuntu-latest
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}  # The test of upgrades runs the baseline commit.
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - uses: actions/setup-java@v4
        with: {distribution: temurin, java-version: "17"}
      - name: Install the tools without which tests would be skipped. The runner has Go and Node.js
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq --no-install-recommends iproute2 nftables iptables prometheus
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          make dev kafka-jars
          GOBIN="$PWD/.venv/bin" go install github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3
      - name: Run the tests as root, for network namespaces and loop devices
        run: sudo --preserve-env=CI,JAVA_HOME env "PATH=$PWD/.venv/bin:$PATH" make test-long PYTEST_ARGS="${{ matrix.tests }}"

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
