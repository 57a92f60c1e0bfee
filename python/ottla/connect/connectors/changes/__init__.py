"""What the sources of change data share: settings, types and the envelope, all as Debezium has them."""
