"""`ottla migrate`: copies a cluster into read-only topics with the same offsets, and promotes them."""
