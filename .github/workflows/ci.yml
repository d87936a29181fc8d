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

jobs:
  short:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest]
        python: ["3.14", "3.15"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        id: python
        with:
          python-version: ${{ matrix.python }}
      - run: make test PYTHON="${{ steps.python.outputs.python-path }}"
      # The virtual event loop overrides private parts of asyncio, which differ between versions.
      - run: .venv/bin/pytest --quick tests/testing

  windows:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    runs-on: windows-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install -c constraints.txt ".[channels,socketio]" -r tools/conformance/requirements-windows.txt
      # `make windows` runs the same under Wine. The options of pyproject.toml name plug-ins that are not installed.
      - run: python -m pytest -o addopts= tools/conformance/test_windows.py

  full:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests take earlier releases from the history
      - uses: actions/setup-python@v6
        id: python
        with:
          python-version-file: .python-version
      - run: .ci/run
        env:
          PYTHON: ${{ steps.python.outputs.python-path }}

  simulate:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
        id: python
        with:
          python-version-file: .python-version
      - run: make simulate CAUSALCAST_APT=1 PYTHON="${{ steps.python.outputs.python-path }}"
      - uses: actions/upload-artifact@v5
        if: failure()
        with:
          name: failed-seeds
          path: build/simulate
