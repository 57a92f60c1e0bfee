"""Settings for all products: key definitions, the reader, the `.properties` format and config providers."""
