"""Small helpers that several products share."""
