"""Text for terminals."""


def printable(text: str) -> str:
    """Escape unprintable characters, because a name that a client chose may contain terminal control sequences."""
    return text if text.isprintable() else "".join(c if c.isprintable() else repr(c)[1:-1] for c in text)
