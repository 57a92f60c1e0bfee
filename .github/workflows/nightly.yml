# What CI has no time for: the parts of `make soak`, new seeds, fuzzing, and all third-party servers.
# To repeat a job, start this workflow with its seed, or run the command in its summary.
name: Nightly

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: The SOAK_SEED of a run to repeat. By default a new one.
        type: string

permissions:
  contents: read

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    container:
      image: python:3.11-bookworm
      options: --init --privileged --shm-size 2g
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        target:
          - soak-rust
          - soak-simulation
          - soak-broker
          - soak-python
          - soak-compat
          - soak-systems
          - soak-shop
          - soak-wheel
          - soak-platforms
          - test-portable
          - simulation
          - fuzz
          - connect
          - test-site
          - coverage
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade test builds the previous release
      - uses: ./.github/actions/setup
      - name: make ${{ matrix.target }}
        shell: bash
        timeout-minutes: 340 # leaves time to upload the logs
        env:
          SEED: ${{ inputs.seed }}
          TARGET: ${{ matrix.target }}
        run: |
          export SOAK_SEED=${SEED:-$((GITHUB_RUN_ID % (1 << 30)))}
          echo "SOAK_SEED=$SOAK_SEED make $TARGET" | tee -a "$GITHUB_STEP_SUMMARY"
          make --keep-going "$TARGET" 2>&1 | tee nightly.log
      - name: Collect the logs and the failing inputs
        if: failure()
        shell: bash
        run: |
          find nightly.log .hypothesis rust/fuzz/artifacts -type f -print0 > files || true
          find rust -path '*proptest-regressions*' -type f -print0 >> files
          find /tmp/pytest-of-root -type f -size -20M \( -name '*.log' -o -name '*.out' -o -name '*.err' \) \
            ! -name '0*.log' -print0 >> files || true # without log segments
          tar --create --gzip --null --files-from files --file failure.tar.gz
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.target }}-${{ github.run_attempt }}
          path: failure.tar.gz
          retention-days: 14

  # CI runs these as root in a container, and on one Python. The runner's own user is not root.
  readme:
    name: The README's commands on Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.15"]
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make run
      - run: make test

  # Otherwise only a release would build the wheels for every platform.
  wheels:
    uses: ./.github/workflows/wheels.yml
