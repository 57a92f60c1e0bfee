"""Records as files in a directory, in HDFS or in S3: each record in exactly one finished file."""
