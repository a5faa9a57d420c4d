# Runs the simulators with fresh seeds for an hour. Their log ends with a replay command for each failure.
# Also checks that Klamm's image can replace other vendors' Kafka images.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  sim:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - run: make sim SECONDS=3600

  other-images:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - run: .ci/on-github test-other-images
      - uses: actions/upload-artifact@v4
        if: always()
        with: {name: "reports-other-images", path: build/reports, if-no-files-found: ignore}
