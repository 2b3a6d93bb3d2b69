"""What operators browse and decide: dead letters (`letters/`), their groups (`groups/`) and live queues (`queues/`).

Each has queries that read and services that change. Start with `letters.actions`.
"""
