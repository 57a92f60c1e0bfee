"""Setting definitions, the `.properties` format and config providers."""
