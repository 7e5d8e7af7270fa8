"""Where an archive is stored: a directory, or a bucket in S3."""
