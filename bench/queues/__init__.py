"""The job queue, through the SDK and as the broker of Celery."""
