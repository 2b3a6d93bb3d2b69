"""The pages of recovery runs.

Start with `actions`: `create` prepares a run, and `start` confirms it. In between, the run's page (`detail`) shows the
*review*, which consists of a preview of the letters and the start form. After the start, it shows the *progress*. The
modules `review` and `progress` build the template context of each.

`deadletters.recovery` has the services behind these pages.
"""
