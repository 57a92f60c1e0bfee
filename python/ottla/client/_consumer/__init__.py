"""The consumer and the share consumer."""
