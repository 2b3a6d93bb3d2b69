"""Read and rebuild Celery's task messages: their headers, arguments, workflows, routes and brokers.

Start with `messages`, which defines the headers that Deadletters adds. `binding` fits the arguments of a recovered task
to a signature that has changed.

Terms:
    Protocol 1 and 2: Celery's two message formats. In protocol 2, the default, the task's name and ID are headers, and
        the body is `(args, kwargs, workflow)`. In protocol 1, the body is one dict with all of these.
    Stored parameters: The names of a task's positional parameters at the time when it failed.
    Signature: Celery's serialized call of another task, such as a callback or the next task in a chain.
"""
