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

env:
  GATE_OPTION: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '--full' || '' }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: List the steps of the gate
        id: list
        shell: bash # Naming the shell turns on pipefail.
        run: |
          steps=$(.ci/run --list ${{ env.GATE_OPTION }} | jq --raw-input --null-input --compact-output '[inputs]')
          echo "steps=$steps" >>"$GITHUB_OUTPUT"

  step:
    name: ${{ matrix.step }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      # The tests install Debian's packages. They also leave orphans to reap, and create network namespaces.
      image: python:3.15-slim-bookworm
      options: --init --privileged
    steps:
      - name: Install PostgreSQL and Git
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends \
            bzip2 ca-certificates git make postgresql procps
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The version number and the tests of old clients need the history.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - uses: actions/setup-java@v6
        if: matrix.step == 'kafka'
        with:
          distribution: temurin
          java-version: 25
      - name: Install Maven
        if: matrix.step == 'kafka'
        shell: bash
        run: |
          apt-get install -y -qq --no-install-recommends curl
          curl -fsS https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz | tar -xzC /opt
          echo /opt/apache-maven-3.10.3/bin >>"$GITHUB_PATH"
      - name: Run the step
        run: .ci/run ${{ env.GATE_OPTION }} ${{ matrix.step }}

  # This needs the internet, so it is not a step of .ci/run. The gate does not wait for it, because a new advisory would
  # block every unrelated change.
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    strategy:
      fail-fast: false
      matrix:
        lock: [requirements-run.lock, requirements-uv.lock, requirements.lock]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - name: Check the locked packages for known vulnerabilities
        run: pipx run --python python3.15 pip-audit==2.10.1 --strict --require-hashes --disable-pip --requirement ${{ matrix.lock }}

  # This is the check for a branch protection rule. It always runs, because GitHub counts a skipped job as passed.
  gate:
    needs: step
    if: always()
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - name: Check that every step has passed
        env:
          RESULT: ${{ needs.step.result }}
        run: test "$RESULT" = success
