"""One module for each noun. `ROUTES` maps a method and a path to a handler."""
