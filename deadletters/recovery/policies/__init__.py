"""Edit the list of recovery policies. The Policies page and the admin share `forms` and `services`."""
