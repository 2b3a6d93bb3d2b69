"""Incidents: the outages of a group, as one alert rule sees them.

An incident starts when a group gets a new failure after a quiet hour. Failures of our own recoveries do not count. It
ends when the group is quiet and automation has finished. Its unfinished letters are still watched after that.

A trigger notes each failure (`arrival/incidents.sql`), `assignment` gives it to an incident, `progress` reads what has
become of an incident's letters, `announcements` decides what is news, and `texts` words it.
"""
