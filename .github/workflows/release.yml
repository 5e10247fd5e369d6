# Publishes a tagged version. CONTRIBUTING.md describes the procedure.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - run: pip install --constraint requirements-dev.txt build twine
      # This builds the wheel from the source distribution, and so checks that the latter is complete.
      - run: python -m build
      - run: twine check --strict dist/*
      - uses: actions/upload-artifact@v7
        with: {name: dist, path: dist, if-no-files-found: error}

  # Without a checkout, as a user would install it.
  smoke-test:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/download-artifact@v8
        with: {name: dist, path: dist}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - run: pip install "$(echo dist/*.whl)[embedded,report]"
      - name: Check that the tag names this version
        run: test "$(rmqkit --version)" = "rmqkit ${GITHUB_REF_NAME#v}" && test -f "dist/rmqkit-${GITHUB_REF_NAME#v}.tar.gz"
      - run: rmqkit drill --backend process --version 4.9.7 --report drill
      - run: rmqkit report drill

  publish:
    needs: [test, smoke-test]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write # for trusted publishing, which needs no stored token
    steps:
      - uses: actions/download-artifact@v8
        with: {name: dist, path: dist}
      - uses: pypa/gh-action-pypi-publish@release/v1
