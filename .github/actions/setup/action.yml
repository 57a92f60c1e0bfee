# Tests run as root in a Debian 12 container, because their install scripts use Debian's packages, and some need namespaces.
# The make targets install Java, Maven, Chromium and the servers when they need them.
name: Set up the toolchains
description: Adds Rust, Go, Node.js, micromamba and iproute2 to the container python:3.11-bookworm.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        git config --system --add safe.directory '*'
        apt-get update -qq
        apt-get install -y -qq --no-install-recommends iproute2
    - uses: dtolnay/rust-toolchain@master
      with:
        toolchain: "1.95" # a newer Clippy has new lints
        components: clippy, rustfmt
    - uses: Swatinem/rust-cache@v2
    - uses: actions/setup-go@v6
      with:
        go-version: "1.26"
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: 20
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        generate-run-shell: false
