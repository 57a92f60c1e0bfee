"""The `ottla` command line, with one module per subcommand."""
