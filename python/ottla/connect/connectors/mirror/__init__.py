"""Topics and group offsets from another Kafka cluster: the connectors of MirrorMaker 2, and `ottla migrate`."""
