"""Builds the documentation site. See docs/documentation.md."""
