"""Job queues: delayed jobs, the size limit, and retention that keeps unfinished jobs."""
