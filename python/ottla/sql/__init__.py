"""Topics as tables: `ottla.scan`, from brokers, a data directory or a bucket, and SQL over such scans."""
