name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      # The tests install Debian's packages. They also leave orphans to reap, and create network namespaces.
      image: debian:12
      options: --init --privileged
    steps:
      - name: Install Python, PostgreSQL and Git
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends \
            bzip2 ca-certificates git make postgresql procps python3-venv
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The version number and the tests of old clients need the history.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - name: Short gate
        if: github.event_name == 'push' || github.event_name == 'pull_request'
        run: .ci/run
      - name: Install Java and Maven
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: apt-get install -y -qq --no-install-recommends default-jdk-headless maven
      - name: Full gate
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: .ci/run --full
