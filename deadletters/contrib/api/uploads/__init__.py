"""Store the records that the workers of remote sources upload. See `deadletters.connectors.remote` for the terms.

Start with `batches`. `admission`, `group_commit` and `upload_pace` limit the load on the dashboard.
"""
