"""The HTTP server and client that all products share. See docs/decisions/http.md.

The libraries are slow to import, so code that does not always need HTTP imports these modules on first use.
"""
