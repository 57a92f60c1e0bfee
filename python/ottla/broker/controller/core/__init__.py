"""The controller: a sans-I/O state machine that turns every change of the cluster metadata into records."""
