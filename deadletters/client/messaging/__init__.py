"""Read and rebuild Celery's task messages: their headers, arguments, workflows, routes and brokers."""
