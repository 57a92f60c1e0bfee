# Weekly update proposals: one pull request for each ecosystem.
version: 2

updates:
  - package-ecosystem: cargo
    directories: ["/", "/rust/fuzz"]
    schedule:
      interval: weekly
    groups:
      crates:
        patterns: ["*"]

  - package-ecosystem: pip
    directory: "/"
    schedule:
      interval: weekly
    # The lower bounds in pyproject.toml are the oldest supported versions: do not raise them without need.
    versioning-strategy: increase-if-necessary
    groups:
      python:
        patterns: ["*"]

  - package-ecosystem: github-actions
    directories: ["/", "/.github/actions/setup"]
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]
