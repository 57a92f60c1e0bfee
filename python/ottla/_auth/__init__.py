"""SASL mechanisms, TLS contexts, key stores and ACL types, shared by the broker and the clients."""
