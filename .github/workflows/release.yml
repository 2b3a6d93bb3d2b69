# Publishes both distributions when a version tag is pushed. See "Release" in CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions: {}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - name: Build and check the distributions
        run: make dist
      - name: Check that their versions equal the tag
        run: |
          version=${GITHUB_REF_NAME#v}
          ls dist/deadletters/deadletters-"$version"{.tar.gz,-py3-none-any.whl}
          ls dist/deadletters-client/deadletters_client-"$version"{.tar.gz,-py3-none-any.whl}
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  # Only this job can get a token for PyPI, and it runs none of the project's code.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    strategy:
      fail-fast: false
      matrix:
        project: [deadletters, deadletters-client]
    environment: pypi-${{ matrix.project }} # One each, so that PyPI can tell the two publishers apart.
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist/
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: dist/${{ matrix.project }}/
