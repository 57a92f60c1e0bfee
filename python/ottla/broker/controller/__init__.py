"""The controller and its Raft quorum: every change to the cluster metadata is decided here."""
