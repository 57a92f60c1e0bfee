# Wheels for Linux and macOS, one per platform for every Python from 3.11 on, and the source distribution. Each is
# installed into a fresh environment and must run a broker. release.yml calls this workflow, and publishes them.
name: Wheels

on:
  workflow_call:
  pull_request:
    paths: [".github/workflows/wheels.yml", "Makefile", "pyproject.toml", "Cargo.toml", "Cargo.lock", "rust/**", "**/_common/platform.py"]
  workflow_dispatch:

permissions:
  contents: read

env:
  RUST_VERSION: "1.95"

jobs:
  manylinux:
    name: manylinux, ${{ matrix.target }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: x86_64, runner: ubuntu-24.04}
          - {target: aarch64, runner: ubuntu-24.04-arm}
    steps:
      - uses: actions/checkout@v6
      - run: sh .github/pypi-metadata.sh
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: dtolnay/rust-toolchain@master
        with:
          toolchain: ${{ env.RUST_VERSION }}
      - run: make release-wheel-${{ matrix.target }}
      - name: Install and serve
        run: sh .github/serves.sh dist/*.whl
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-2_28-${{ matrix.target }}
          path: dist
          if-no-files-found: error
          overwrite: true

  musllinux:
    name: musllinux, ${{ matrix.target }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: x86_64, runner: ubuntu-24.04}
          - {target: aarch64, runner: ubuntu-24.04-arm}
    steps:
      - uses: actions/checkout@v6
      - run: sh .github/pypi-metadata.sh
      - run: make LICENSE-THIRD-PARTY
      - uses: PyO3/maturin-action@v1
        with:
          maturin-version: v1.16.0
          rust-toolchain: ${{ env.RUST_VERSION }}
          target: ${{ matrix.target }}
          manylinux: musllinux_1_2
          args: --release --locked --out dist
      - name: Install and serve
        run: docker run --rm --volume "$PWD:/ottla:ro" --workdir /ottla python:3.11-alpine sh .github/serves.sh dist/*.whl
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-musllinux_1_2-${{ matrix.target }}
          path: dist
          if-no-files-found: error
          overwrite: true

  macos:
    name: macOS, ${{ matrix.target }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: aarch64, runner: macos-15}
          - {target: x86_64, runner: macos-15-intel}
    steps:
      - uses: actions/checkout@v6
      - run: sh .github/pypi-metadata.sh
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make LICENSE-THIRD-PARTY
      - uses: PyO3/maturin-action@v1
        with:
          maturin-version: v1.16.0
          rust-toolchain: ${{ env.RUST_VERSION }}
          target: ${{ matrix.target }}
          args: --release --locked --out dist
      - name: Install and serve
        run: sh .github/serves.sh dist/*.whl
      # The other tests of the broker observe it through /proc, LD_PRELOAD and namespaces.
      - name: Test the wheel
        run: |
          python -m pip install --constraint constraints.txt uv
          uv pip install --system --group test dist/*.whl
          ulimit -n 10240
          python -m pytest -m "not soak and not check and not alone" --numprocesses 3 \
            tests/common tests/cli tests/client tests/testing tests/broker/container tests/broker/observability
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-macos-${{ matrix.target }}
          path: dist
          if-no-files-found: error
          overwrite: true

  sdist:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - run: sh .github/pypi-metadata.sh
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: dtolnay/rust-toolchain@master
        with:
          toolchain: ${{ env.RUST_VERSION }}
      - run: make release-sdist
      - name: Build, install and serve
        run: sh .github/serves.sh dist/*.tar.gz
      - uses: actions/upload-artifact@v6
        with:
          name: sdist
          path: dist
          if-no-files-found: error
          overwrite: true
