name: CI

on:
  push:
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        target: [check, test, check-wheel, test-wheel, docs]
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.target }}
      - name: Install the library that the extra `kerberos` compiles against
        if: matrix.target == 'check-wheel'
        run: sudo apt-get update -qq && sudo apt-get install -y -qq libkrb5-dev
      - run: make ${{ matrix.target }}
        env:
          SLOW: "1"

  coverage:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - uses: Swatinem/rust-cache@v2
      - run: make coverage
      - run: |
          echo "Line coverage: $(.venv/bin/coverage report --format total) %" >> "$GITHUB_STEP_SUMMARY"
