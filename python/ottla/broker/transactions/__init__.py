"""The transaction coordinator, transaction markers and producer ids."""
