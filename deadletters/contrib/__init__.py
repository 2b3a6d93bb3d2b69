"""The optional parts of Deadletters. They depend on the core, and the core works without them.

`alerts` and `api` are Django apps, which a project adds to INSTALLED_APPS. `kafka`, `rabbitmq` and `sqs` are
connectors, which it names in the CONNECTORS setting. `frameworks` reads the failure formats of other frameworks.
"""
