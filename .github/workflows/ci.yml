# The steps of .ci/run, each in a separate job. release.yml calls this workflow for the tagged commit.
name: CI

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    container:
      image: python:3.11-bookworm
      options: --init --privileged --shm-size 2g
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        target: [run, test, simulation, check, test-slow, docs, check-wheel, test-wheel, compat, connect-light]
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/run ${{ matrix.target }}
