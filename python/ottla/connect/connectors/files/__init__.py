"""File sinks for a local directory, HDFS and S3. Each record ends up in exactly one finished file."""
