"""The page handlers, one module per resource. Each module's `ROUTES` maps a method and a path to a handler."""
