"""The one type model of schemas. Its packages translate between it and a registry, the formats and Python classes."""
