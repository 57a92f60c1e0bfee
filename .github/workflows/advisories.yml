# Known vulnerabilities in what the wheel contains and depends on. The databases are on the internet, so this is not part
# of `make check`.
name: Advisories

on:
  schedule:
    - cron: "17 5 * * *"
  pull_request:
    paths: [".github/workflows/advisories.yml", "Cargo.lock", "deny.toml", "pyproject.toml"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  crates:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories

  python:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - run: pipx run pip-audit .
