"""Object stores behind five blocking calls: get, put, replace, list and delete.

`opening.open_store` maps a URL to a store, and `probe.probe` tests that the store's conditional writes and ranges work.
"""
