# Wheels for Linux, one per platform for every Python from 3.11 on, and the source distribution. Each is installed into a
# fresh environment and must run a broker. This workflow does not publish them.
name: Wheels

on:
  push:
    tags: ["v*"]
  pull_request:
    paths: [".github/workflows/wheels.yml", "pyproject.toml", "Cargo.toml", "Cargo.lock", "rust/**"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  wheel:
    name: libc ${{ matrix.libc }}, ${{ matrix.machine.target }}
    runs-on: ${{ matrix.machine.runner }}
    strategy:
      fail-fast: false
      matrix:
        libc: ["2_28", musllinux_1_2] # manylinux and musllinux
        machine:
          - {target: x86_64, runner: ubuntu-24.04}
          - {target: aarch64, runner: ubuntu-24.04-arm}
        include:
          - {libc: "2_28", image: "python:3.11-slim"}
          - {libc: musllinux_1_2, image: "python:3.11-alpine"}
    steps:
      - uses: actions/checkout@v6
      - uses: PyO3/maturin-action@v1
        with:
          maturin-version: v1.16.0
          target: ${{ matrix.machine.target }}
          manylinux: ${{ matrix.libc }}
          args: --release --locked --out dist --interpreter python3.11
      - name: Install and serve
        run: docker run --rm --volume "$PWD:/ottla:ro" --workdir /ottla ${{ matrix.image }} sh .github/serves.sh dist/*.whl
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-${{ matrix.libc }}-${{ matrix.machine.target }}
          path: dist
          if-no-files-found: error

  sdist:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: PyO3/maturin-action@v1
        with:
          maturin-version: v1.16.0
          command: sdist
          args: --out dist
      - name: Build, install and serve
        run: sh .github/serves.sh dist/*.tar.gz
      - uses: actions/upload-artifact@v6
        with:
          name: sdist
          path: dist
          if-no-files-found: error
